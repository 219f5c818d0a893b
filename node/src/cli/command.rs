//! The subcommands and their help texts.

use clap::Subcommand;

use super::{bundle, image, manual};
use crate::cli::cluster::{events, invite, login, node, quota};
use crate::cli::host::{backup, down, plan, service, up};
use crate::cli::job::{deploy, dispatch, ps, run, stop, update, wait};
use crate::cli::task::{cp, exec, logs, tasks};

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run a program on whichever node suits best
    #[command(after_help = "Examples:\n  starling run --rm -it alpine sh\n  \
        starling run -d --name web --replicas 3 -p 8080:80 nginx:1.27\n  \
        starling run --array 100 --cpus 1 -m 512m --exec -- ./simulate")]
    Run(Box<run::RunArgs>),
    /// Run a batch once more, or one with a schedule now
    #[command(after_help = dispatch::ABOUT)]
    Dispatch(dispatch::DispatchArgs),
    /// Change a service: its copies are replaced one after the other
    #[command(
        after_help = "What is not named stays as it is. Each copy is replaced once the image of \
        the next is there, and the next one once the last is well.\n\n\
        Examples:\n  starling update web --image app:2\n  \
        starling update web --replicas 5 -e LEVEL=debug --update-parallelism 2\n  \
        starling update web --image app:2 --canary 1"
    )]
    Update(Box<update::UpdateArgs>),
    /// Docker's word for `update --force`: copies are replaced one after the other
    #[command(
        hide = true,
        after_help = "Examples:\n  starling restart web\n  starling restart -d web worker"
    )]
    Restart(update::RestartArgs),
    /// Follow, pause, resume or undo the update of a service
    #[command(
        subcommand_required = true,
        after_help = "Examples:\n  starling rollout status web\n  starling rollout pause web\n  \
        starling rollout undo web"
    )]
    Rollout {
        #[command(subcommand)]
        command: update::RolloutCommand,
    },
    /// Say what deploy would do with a file, and where its jobs would run
    #[command(
        after_help = "Each job is looked at by itself. Nothing is started, changed or held.\n\n\
        Examples:\n  starling plan shop.toml\n  starling plan shop.toml --json | jq .forecast.places"
    )]
    Plan(deploy::PlanArgs),
    /// Print the JSON Schema of job files, for editors
    #[command(
        hide = true,
        after_help = "Examples:\n  starling schema > starling.schema.json\n  \
        starling schema | jq '.[\"$defs\"].job.properties | keys'"
    )]
    Schema,
    /// Start or change all jobs of a file
    #[command(after_help = deploy::EXAMPLES)]
    Deploy(deploy::DeployArgs),
    /// Change how many copies of services run
    #[command(after_help = "Examples:\n  starling scale web=5\n  starling scale web=5 worker=2")]
    Scale(deploy::ScaleArgs),
    /// Say how much the jobs of a namespace may have; list what they have
    #[command(subcommand_required = true, after_help = quota::ABOUT)]
    Quota {
        #[command(subcommand)]
        command: quota::QuotaCommand,
    },
    /// List tasks and where they run
    #[command(after_help = "Examples:\n  starling ps\n  starling ps -a web\n  \
        starling ps --json | jq -r '.items[] | [.task, .node_name] | @tsv'")]
    Ps(ps::PsArgs),
    /// List jobs
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  starling jobs\n  starling stop $(starling jobs -q)"
    )]
    Jobs(ps::JobsArgs),
    /// Show what a job's tasks wrote
    #[command(after_help = "Examples:\n  starling logs web\n  starling logs -f -n 20 web.2\n  \
        starling logs -t web | grep error")]
    Logs(logs::LogsArgs),
    /// Run another program beside a task's own, inside it
    #[command(
        after_help = "Examples:\n  starling exec web.2 -- ls /\n  starling exec -it web.2 sh\n  \
        tar c conf | starling exec -i web.2 -- tar x -C /srv"
    )]
    Exec(exec::ExecArgs),
    /// Copy files out of a task, or into it
    #[command(after_help = "A plain process has its scratch directory, where its paths begin.\n\n\
        Examples:\n  starling cp web.2:/var/log/app.log .\n  starling cp conf/. web.2:/srv/conf\n  \
        starling cp web.2:/srv - | tar t")]
    Cp(cp::CpArgs),
    /// Type into a task that was started with -i, and see what it writes
    #[command(
        after_help = "Ctrl-P Ctrl-Q leaves it running. Ctrl-C is passed on and may end it, unless \
        --sig-proxy=false.\n\nExamples:\n  starling attach shell\n  \
        starling attach --no-stdin --sig-proxy=false web.1"
    )]
    Attach(exec::AttachArgs),
    /// Send tasks a signal
    #[command(after_help = "Examples:\n  starling kill web.2\n  starling kill -s HUP web.1 web.2")]
    Kill(tasks::KillArgs),
    /// Freeze tasks: they keep their memory and get no CPU until unpause
    #[command(after_help = "Examples:\n  starling pause train.3\n  starling pause web.1 web.2")]
    Pause(tasks::TasksNamed),
    /// Let paused tasks go on
    #[command(hide = true, after_help = "Examples:\n  starling unpause train.3 web.1")]
    Unpause(tasks::TasksNamed),
    /// Show what tasks use
    #[command(after_help = "Examples:\n  starling stats\n  starling stats -f web.1 web.2\n  \
        starling stats --json | jq '.items[] | [.task, .memory_bytes]'")]
    Stats(tasks::StatsArgs),
    /// List the processes of a task
    #[command(after_help = "Examples:\n  starling top web.2\n  starling top web.2 --json")]
    Top {
        /// A task as JOB.INDEX, or a job that has one
        task: String,
    },
    /// Wait until jobs are over; exit with their exit code
    #[command(after_help = "Examples:\n  starling wait train\n  \
        starling wait --timeout 10m train && starling logs train")]
    Wait(wait::WaitArgs),
    /// Stop jobs and wait; their data and logs are kept
    #[command(after_help = "Examples:\n  starling stop web\n  starling stop web worker")]
    Stop(stop::StopArgs),
    /// Start stopped or finished jobs again, with their data
    #[command(after_help = "Examples:\n  starling start db\n  starling start web worker")]
    Start(stop::JobsNamed),
    /// Print the spec, status and tasks of jobs as JSON
    #[command(after_help = "Examples:\n  starling inspect web\n  starling inspect web db")]
    Inspect {
        /// Names, ids or id prefixes
        #[arg(value_name = "JOB", required = true)]
        jobs: Vec<String>,
    },
    /// Stop jobs if they still run, and forget them
    #[command(after_help = "It waits until their tasks are gone, half a minute each at most.\n\n\
        Examples:\n  starling rm web\n  starling rm train-1 train-2\n  starling rm -d web")]
    Rm(stop::RmArgs),
    /// Load, pull, list, save and remove images
    #[command(
        subcommand_required = true,
        after_help = "Examples:\n  starling image load app.tar\n  starling image ls\n  \
        starling image where app"
    )]
    Image {
        #[command(subcommand)]
        command: image::ImageCommand,
    },
    /// Carry jobs and their images to another cluster in a file
    #[command(
        subcommand_required = true,
        after_help = "Examples:\n  starling bundle export -o shop.bundle web worker\n  \
        starling bundle show shop.bundle\n  starling bundle import shop.bundle"
    )]
    Bundle {
        #[command(subcommand)]
        command: bundle::BundleCommand,
    },
    /// Docker's word for `image ls`
    #[command(hide = true)]
    Images(image::LsArgs),
    /// Docker's word for `image load`
    #[command(hide = true)]
    Load(image::LoadArgs),
    /// Docker's word for `image pull`
    #[command(hide = true)]
    Pull(image::PullArgs),
    /// Docker's word for `image push`
    #[command(hide = true)]
    Push(image::PushArgs),
    /// Docker's word for `image save`
    #[command(hide = true)]
    Save(image::SaveArgs),
    /// Docker's word for `image import`
    #[command(hide = true)]
    Import(image::ImportArgs),
    /// Docker's word for `image tag`
    #[command(hide = true)]
    Tag(image::TagArgs),
    /// Docker's word for `image rm`
    #[command(hide = true)]
    Rmi(image::RmArgs),
    /// Show this host's agent and its cluster
    #[command(after_help = "Examples:\n  starling status\n  \
        starling status --json | jq .cluster_free")]
    Status,
    /// Say, node by node, why a job does not run
    #[command(after_help = "Examples:\n  starling why train\n  \
        starling why train --json | jq .opinions")]
    Why {
        /// A name, an id, or the beginning of an id
        job: String,
    },
    /// Show what was asked of jobs apart, as across a cut, and which of it counts
    #[command(
        // `status` names it where there are some.
        hide = true,
        after_help = "Examples:\n  starling conflicts\n  \
        starling conflicts --json | jq '.items[] | select(.counts | not)'"
    )]
    Conflicts,
    /// Show what this host's agent saw and did
    #[command(after_help = "Examples:\n  starling events\n  starling events -f --job web\n  \
        starling events -f --json | jq -c 'select(.event == \"awarded\")'")]
    Events(events::EventsArgs),
    /// Make a token with which other hosts join; list and revoke those there are
    #[command(after_help = "Examples:\n  starling invite --ttl 2d --uses 10\n  \
        starling invite -q | ssh other-host starling join -\n  \
        starling invite --list && starling invite --revoke 3fe0a1c2")]
    Invite(invite::InviteArgs),
    /// Redeem an operator's token, so that --peer reaches the cluster from here
    #[command(after_help = "Examples:\n  starling login sl1-…\n  \
        ssh first-host starling invite --operator -q | starling login -\n  \
        starling --peer first-host ps")]
    Login(login::LoginArgs),
    /// List, inspect and remove the members of the cluster
    #[command(
        visible_alias = "nodes",
        after_help = "Examples:\n  starling node ls\n  starling node inspect h2\n  \
        starling node rm h3"
    )]
    Node {
        #[command(subcommand)]
        command: Option<node::NodeCommand>,
    },
    /// Start the agent here; the first host's makes a cluster
    #[command(
        after_help = "Examples:\n  starling up\n  starling up --name bay --cpus 4 --memory 8g\n  \
        starling up --foreground --data /srv/starling"
    )]
    Up(up::UpArgs),
    /// Start the agent here, as a member of an existing cluster
    #[command(after_help = "Examples:\n  starling join sl1-…\n  \
        ssh first-host starling invite -q | starling join -    (a member is shown where its cluster is now)")]
    Join(up::JoinArgs),
    /// Stop the agent here; tasks go on
    #[command(after_help = "Examples:\n  starling down\n  starling down --stop-tasks")]
    Down(down::DownArgs),
    /// Install or uninstall the systemd service that starts the agent at boot
    #[command(subcommand)]
    Service(service::ServiceCommand),
    #[command(flatten)]
    Manual(manual::ManualCommand),
    /// Save who this host is and all that it knows, while its agent runs
    #[command(after_help = backup::ABOUT)]
    Backup(backup::BackupArgs),
    /// Make this host the one that a backup is of
    #[command(after_help = backup::ABOUT_RESTORE)]
    Restore(backup::RestoreArgs),
    /// Run the agent in the foreground, as systemd does
    #[command(after_help = "Examples:\n  starling agent\n  \
        STARLING_LOG=debug starling agent --data /srv/starling")]
    Agent(up::HostArgs),
    /// Say what this host can and cannot enforce, each with its fix
    #[command(after_help = "Examples:\n  starling doctor\n  \
        starling doctor --json | jq -r '.findings[] | select(.state != \"ok\") | .fix'")]
    Doctor,
    /// Look into the container runtime of this host
    #[command(
        hide = true,
        after_help = "Examples:\n  starling runtime plan --exec -- echo hello\n  \
        starling runtime plan --rootfs /srv/alpine -- sh"
    )]
    Runtime {
        #[command(subcommand)]
        command: plan::RuntimeCommand,
    },
    /// Print this program's version
    #[command(hide = true, after_help = "Examples:\n  starling version\n  starling version --json")]
    Version,
    /// Show a cluster on this machine, and what it survives, in 90 seconds
    #[command(after_help = "Examples:\n  starling demo\n  TMPDIR=/var/tmp starling demo")]
    Demo,
    /// What `up` and `join` start
    #[command(hide = true)]
    AgentStart(up::StartArgs),
    /// One task of the demo's array
    #[command(hide = true)]
    PiSlice,
}
