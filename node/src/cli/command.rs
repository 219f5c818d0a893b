//! The subcommands and their help texts.

use clap::Subcommand;

use super::{bundle, image, manual};
use crate::cli::cluster::{
    access, events, invite, login, monitoring, node, objects, quota, volume,
};
use crate::cli::host::{backup, down, plan, service, up};
use crate::cli::job::{deploy, dispatch, ps, run, stop, update, wait};
use crate::cli::task::{cp, exec, logs, tasks};

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run a container or process on the cluster
    #[command(after_help = "Examples:\n  starling run --rm -it alpine sh\n  \
        starling run -d --name web --replicas 3 -p 8080:80 nginx:1.27\n  \
        starling run --array 100 --cpus 1 -m 512m --exec -- ./simulate")]
    Run(Box<run::RunArgs>),
    /// Run a batch job again, or run a scheduled job now
    #[command(after_help = dispatch::ABOUT)]
    Dispatch(dispatch::DispatchArgs),
    /// Change a service with a rolling update
    #[command(after_help = "Unspecified settings are kept. Each replica is replaced once the new \
            image is available, and the update continues when the replacement is healthy.\n\n\
            Examples:\n  \
            starling update web --image app:2\n  \
            starling update web --replicas 5 -e LEVEL=debug --update-parallelism 2\n  \
            starling update web --image app:2 --canary 1")]
    Update(Box<update::UpdateArgs>),
    /// Replace a service's replicas with a rolling update, keeping their files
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
    /// Preview the changes and placements that deploy would make
    #[command(after_help = "Nothing is started, changed or reserved.\n\n\
            Examples:\n  \
            starling plan shop.toml\n  \
            starling plan shop.toml --json | jq .forecast.places")]
    Plan(deploy::PlanArgs),
    /// Print the JSON Schema of job files, for editors
    #[command(
        hide = true,
        after_help = "Examples:\n  starling schema > starling.schema.json\n  \
        starling schema | jq '.[\"$defs\"].job.properties | keys'"
    )]
    Schema,
    /// Create or update the jobs in a file
    #[command(after_help = deploy::EXAMPLES)]
    Deploy(deploy::DeployArgs),
    /// Set the replica count of services
    #[command(after_help = "Examples:\n  starling scale web=5\n  starling scale web=5 worker=2")]
    Scale(deploy::ScaleArgs),
    /// Run a Docker Compose project across the cluster
    #[command(after_help = super::compose::ABOUT)]
    Compose(Box<super::compose::ComposeArgs>),
    /// Build an image from a Dockerfile into the cluster
    #[command(after_help = image::build::ABOUT)]
    Build(image::build::BuildArgs),
    /// Create a token and print a configuration for kubectl and Spark
    #[command(after_help = super::kube::config::ABOUT)]
    Kubeconfig(super::kube::config::KubeconfigArgs),
    /// Offer the cluster to a Kubernetes control plane as one node
    #[command(after_help = super::kube::node::ABOUT)]
    KubeNode(super::kube::node::KubeNodeArgs),
    /// Manage encrypted secrets for jobs
    #[command(subcommand_required = true, after_help = objects::ABOUT_SECRET)]
    Secret {
        #[command(subcommand)]
        command: objects::ObjectCommand,
    },
    /// Manage configuration files for jobs
    #[command(subcommand_required = true, after_help = objects::ABOUT_CONFIG)]
    Config {
        #[command(subcommand)]
        command: objects::ObjectCommand,
    },
    /// Manage the registry credentials of all nodes
    #[command(subcommand_required = true, after_help = objects::ABOUT_REGISTRY)]
    Registry {
        #[command(subcommand)]
        command: objects::RegistryCommand,
    },
    /// Manage volumes and move them between nodes
    #[command(subcommand_required = true, after_help = volume::ABOUT)]
    Volume {
        #[command(subcommand)]
        command: volume::VolumeCommand,
    },
    /// Manage networks and list service names
    #[command(subcommand_required = true, after_help = super::cluster::network::ABOUT)]
    Network {
        #[command(subcommand)]
        command: super::cluster::network::NetworkCommand,
    },
    /// Forward local ports to a task on any node
    #[command(after_help = "Examples:\n  starling port-forward db 5432\n  \
        starling --peer h2 port-forward web.2 8080:80")]
    PortForward(super::task::port_forward::PortForwardArgs),
    /// Print a login link for the web dashboard, and serve it
    #[command(after_help = "Examples:\n  starling ui\n  starling ui --peer h2")]
    Ui(super::cluster::ui::UiArgs),
    /// Manage Mesos frameworks
    #[command(after_help = super::cluster::framework::ABOUT)]
    Framework {
        #[command(subcommand)]
        command: super::cluster::framework::FrameworkCommand,
    },
    /// Manage access tokens for the TCP listeners
    #[command(subcommand_required = true, after_help = access::ABOUT)]
    Token {
        #[command(subcommand)]
        command: access::TokenCommand,
    },
    /// List and remove remote operators
    #[command(after_help = super::cluster::operator::ABOUT)]
    Operator {
        #[command(subcommand)]
        command: super::cluster::operator::OperatorCommand,
    },
    /// List namespaces and set their policies
    #[command(after_help = super::cluster::namespace::ABOUT)]
    Namespace {
        #[command(subcommand)]
        command: super::cluster::namespace::NamespaceCommand,
    },
    /// List and free the reservations of Mesos frameworks
    #[command(after_help = super::cluster::reservation::ABOUT)]
    Reservation {
        #[command(subcommand)]
        command: super::cluster::reservation::ReservationCommand,
    },
    /// Manage namespace quotas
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
    /// Show a job's logs
    #[command(
        after_help = "Examples:\n  starling logs -f -n 20 web.2\n  starling logs --previous web\n  \
        starling logs --since 10m -t web | grep error"
    )]
    Logs(logs::LogsArgs),
    /// Run a command in a running task
    #[command(
        after_help = "Examples:\n  starling exec web.2 -- ls /\n  starling exec -it web.2 sh\n  \
        tar c conf | starling exec -i web.2 -- tar x -C /srv"
    )]
    Exec(exec::ExecArgs),
    /// Copy files to or from a task
    #[command(after_help = "For a process task, paths are relative to its scratch directory.\n\n\
        Examples:\n  \
        starling cp web.2:/var/log/app.log .\n  \
        starling cp conf/. web.2:/srv/conf\n  \
        starling cp web.2:/srv - | tar t")]
    Cp(cp::CpArgs),
    /// Attach to a task's output, and to its input if started with -i
    #[command(
        after_help = "Ctrl-P Ctrl-Q detaches. Ctrl-C is forwarded and may stop the task, unless \
            --sig-proxy=false.\n\n\
            Examples:\n  \
            starling attach shell\n  \
            starling attach --no-stdin --sig-proxy=false web.1"
    )]
    Attach(exec::AttachArgs),
    /// Send a signal to tasks
    #[command(after_help = "Examples:\n  starling kill web.2\n  starling kill -s HUP web.1 web.2")]
    Kill(tasks::KillArgs),
    /// Suspend tasks until `unpause`; they keep their memory
    #[command(after_help = "Examples:\n  starling pause train.3\n  starling pause web.1 web.2")]
    Pause(tasks::TasksNamed),
    /// Resume paused tasks
    #[command(hide = true, after_help = "Examples:\n  starling unpause train.3 web.1")]
    Unpause(tasks::TasksNamed),
    /// Show the resource usage of tasks
    #[command(after_help = "Examples:\n  starling stats\n  starling stats -f web.1 web.2\n  \
        starling stats --json | jq '.items[] | [.task, .memory_bytes]'")]
    Stats(tasks::StatsArgs),
    /// List the processes of a task
    #[command(after_help = "Examples:\n  starling top web.2\n  starling top web.2 --json")]
    Top {
        /// A task as JOB.INDEX, or a job with a single task
        task: String,
    },
    /// Wait for jobs to finish and return their exit code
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
    /// Stop and remove jobs, keeping their volumes
    #[command(after_help = "Waits up to 30 seconds per job for its tasks to be removed.\n\n\
        Examples:\n  \
        starling rm web\n  \
        starling rm -v db\n  \
        starling rm -d web")]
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
    /// Export and import jobs with their images
    #[command(
        subcommand_required = true,
        after_help = "Examples:\n  starling bundle export -o shop.bundle web worker\n  \
        starling bundle show shop.bundle\n  starling bundle import shop.bundle"
    )]
    Bundle {
        #[command(subcommand)]
        command: bundle::BundleCommand,
    },
    /// Alias for `image ls`
    #[command(hide = true)]
    Images(image::LsArgs),
    /// Alias for `image load`
    #[command(hide = true)]
    Load(image::LoadArgs),
    /// Alias for `image pull`
    #[command(hide = true)]
    Pull(image::PullArgs),
    /// Alias for `image push`
    #[command(hide = true)]
    Push(image::PushArgs),
    /// Alias for `image save`
    #[command(hide = true)]
    Save(image::SaveArgs),
    /// Alias for `image import`
    #[command(hide = true)]
    Import(image::ImportArgs),
    /// Alias for `image tag`
    #[command(hide = true)]
    Tag(image::TagArgs),
    /// Alias for `image rm`
    #[command(hide = true)]
    Rmi(image::RmArgs),
    /// Show this host's agent, its cluster and their problems
    #[command(after_help = "Examples:\n  starling status\n  starling status --check -q\n  \
        starling status --json | jq .problems")]
    Status {
        /// Exit with 1 if the cluster has a problem
        #[arg(long)]
        check: bool,
    },
    /// Change the cluster's settings or its tie-breaker, or stop it
    #[command(subcommand_required = true, after_help = super::cluster::settings::ABOUT)]
    Cluster {
        #[command(subcommand)]
        command: super::cluster::settings::ClusterCommand,
    },
    /// Upgrade all nodes to a signed release, one at a time
    #[command(after_help = super::upgrade::EXAMPLES)]
    Upgrade(super::upgrade::UpgradeArgs),
    /// Send problems to a webhook, ntfy, Slack or Alertmanager
    #[command(subcommand_required = true, after_help = monitoring::ABOUT_ALERT)]
    Alert {
        #[command(subcommand)]
        command: monitoring::AlertCommand,
    },
    /// Forward the output of all tasks to a syslog server
    #[command(subcommand_required = true, after_help = monitoring::ABOUT_SYSLOG)]
    Syslog {
        #[command(subcommand)]
        command: monitoring::SyslogCommand,
    },
    /// Explain why a job is not running, node by node
    #[command(after_help = "Examples:\n  starling why train\n  \
        starling why train --json | jq .opinions")]
    Why {
        /// Name, id or id prefix
        job: String,
    },
    /// Show concurrent changes to jobs and which one took effect
    #[command(
        // `status` names it where there are some.
        hide = true,
        after_help = "Examples:\n  starling conflicts\n  \
        starling conflicts --json | jq '.items[] | select(.counts | not)'"
    )]
    Conflicts,
    /// Show the events recorded by this host's agent
    #[command(after_help = "Examples:\n  starling events\n  starling events -f --job web\n  \
        starling events -f --json | jq -c 'select(.event == \"awarded\")'")]
    Events(events::EventsArgs),
    /// Create, list and revoke join tokens
    #[command(after_help = "Examples:\n  starling invite --ttl 2d --uses 10\n  \
        starling invite -q | ssh other-host starling join -\n  \
        starling invite --list && starling invite --revoke 3fe0a1c2")]
    Invite(invite::InviteArgs),
    /// Log in to a cluster with an operator token, and save a context
    #[command(after_help = "Examples:\n  starling login sl1-…\n  \
        ssh first-host starling invite --operator -q | starling login -\n  \
        starling login --name shop sl1-… && starling --context shop ps")]
    Login(login::LoginArgs),
    /// Choose the cluster that commands use
    #[command(subcommand_required = true, after_help = login::context::ABOUT)]
    Context {
        #[command(subcommand)]
        command: login::context::ContextCommand,
    },
    /// Manage the cluster's nodes
    #[command(
        visible_alias = "nodes",
        after_help = "Examples:\n  starling node ls\n  starling node inspect h2\n  \
        starling node rm h3"
    )]
    Node {
        #[command(subcommand)]
        command: Option<node::NodeCommand>,
    },
    /// Start the agent, creating a cluster on first use
    #[command(
        after_help = "Examples:\n  starling up\n  starling up --name bay --cpus 4 --memory 8g\n  \
        starling up --foreground --data /srv/starling"
    )]
    Up(up::UpArgs),
    /// Start the agent and join an existing cluster
    #[command(after_help = "Examples:\n  \
        starling join sl1-…\n  \
        ssh first-host starling invite -q | starling join -    (also updates a member's peer \
        addresses)")]
    Join(up::JoinArgs),
    /// Stop the agent; tasks keep running
    #[command(after_help = "Examples:\n  starling down\n  starling down --stop-tasks")]
    Down(down::DownArgs),
    /// Install or uninstall the systemd service that starts the agent at boot
    #[command(subcommand)]
    Service(service::ServiceCommand),
    #[command(flatten)]
    Manual(manual::ManualCommand),
    /// Back up and restore the cluster, or save this host's identity
    #[command(after_help = backup::ABOUT)]
    Backup(backup::BackupArgs),
    /// Restore a host's identity and state from a backup
    #[command(after_help = backup::ABOUT_RESTORE)]
    Restore(backup::RestoreArgs),
    /// Run the agent in the foreground, as systemd does
    #[command(after_help = "Examples:\n  starling agent\n  \
        STARLING_LOG=debug starling agent --data /srv/starling")]
    Agent(up::HostArgs),
    /// Check this host's configuration and suggest fixes
    #[command(after_help = "Examples:\n  starling doctor\n  \
        starling doctor --json | jq -r '.findings[] | select(.state != \"ok\") | .fix'")]
    Doctor(super::host::doctor::DoctorArgs),
    /// Inspect this host's container runtime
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
    /// Run a 90-second failure recovery demo on this machine
    #[command(after_help = "Examples:\n  starling demo\n  TMPDIR=/var/tmp starling demo")]
    Demo {
        /// Instead, keep three nodes running and print a link to their dashboard
        #[arg(long)]
        ui: bool,
    },
    /// Internal entry point for `up` and `join`
    #[command(hide = true)]
    AgentStart(up::StartArgs),
    /// One task of the demo's array
    #[command(hide = true)]
    PiSlice,
    /// Relay standard input and output to the agent, for an SSH context
    #[command(hide = true)]
    DialStdio,
    /// Check that this build can follow one with these formats
    #[command(hide = true)]
    UpgradeCheck {
        /// As JSON
        formats: String,
    },
    /// Watch an agent that is on trial
    #[command(hide = true)]
    UpgradeGuard,
}
