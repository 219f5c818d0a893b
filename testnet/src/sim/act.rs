//! What can happen in a run, and how it is told to people.

use gossip_core::condition::NodeCondition;
use starling_core::effect::Description;

use super::link::Pairs;

/// A fault of one host or link, while everything else works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoneFault {
    Flap(usize),
    SwitchRestart,
    HungDisk(usize),
    Unfit(usize),
    /// The host loses its power after a leak.
    Leak(usize),
}

/// One line of the plan.
#[derive(Clone, Debug)]
pub(super) enum Act {
    /// The network turns foul.
    Spoil,
    /// Nothing passes any more in these directions.
    Cut(Pairs),
    /// One such cut ends.
    Mend(Pairs),
    /// The agent dies; its tasks go on.
    KillAgent(usize),
    /// Everything on the host dies.
    KillHost(usize),
    /// The agent starts again, if it does not run.
    Start(usize),
    /// The agent is stopped as by SIGSTOP.
    Freeze(usize),
    /// It goes on.
    Thaw(usize),
    /// Writes to the host's disk take long.
    Clog(usize),
    /// They do not any more.
    Unclog(usize),
    /// The host's disk is full, or has room again.
    Fill(usize, bool),
    /// No write of the host ends, or they do again.
    Hang(usize, bool),
    /// The host observes this symptom, or no longer does.
    Symptom(usize, NodeCondition, bool),
    /// A replica on the host uses more memory than most hosts have left, or all use little again.
    Leak(Option<usize>),
    /// From now on this is the only fault, or there may be any.
    Alone(Option<LoneFault>),
    /// The host's next sync fails, which ends its agent.
    FailSync(usize),
    /// The host's time of day is so many milliseconds ahead.
    SetClock(usize, i64),
    /// A host that was not there before becomes a member.
    Join(usize),
    /// A host is gone for good, with its disk: the others have to do without.
    Retire(usize),
    /// The agent says that it goes away for a while, and does.
    Leave(usize),
    /// A user says something of the host: that it takes no work, or is to be emptied.
    Describe(usize, Description),
    /// A user removes the host that is gone from the cluster.
    Remove(usize),
    /// A user submits this job.
    Submit(usize),
    SetQuota,
    /// A user changes this job's spec.
    Change(usize),
    /// A user stops this job.
    Stop(usize),
    /// Users settle what was asked for apart.
    Settle,
    /// Users change the spec of every service while all is well.
    Renew,
    /// Everything is whole and up.
    Heal,
    /// Users stop every job.
    StopAll,
}

/// For people, who count hosts from one.
impl std::fmt::Display for Act {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (host, what) = match self {
            Act::KillAgent(host) => (host, "loses its agent"),
            Act::KillHost(host) => (host, "loses its power"),
            Act::Start(host) => (host, "starts"),
            Act::Freeze(host) => (host, "freezes"),
            Act::Thaw(host) => (host, "thaws"),
            Act::Clog(host) => (host, "has a slow disk"),
            Act::Unclog(host) | Act::Hang(host, false) | Act::Fill(host, false) => {
                (host, "has a good disk")
            }
            Act::Fill(host, true) => (host, "has a full disk"),
            Act::Hang(host, true) => (host, "has a hung disk"),
            Act::Symptom(host, symptom, is_present) => {
                (host, &*format!("{}: {is_present}", symptom.as_str()))
            }
            Act::Leak(Some(host)) => (host, "has a leaking task"),
            Act::FailSync(host) => (host, "will fail its next sync"),
            Act::SetClock(host, ms) => (host, &*format!("is {ms} ms ahead")),
            Act::Join(host) => (host, "joins"),
            Act::Retire(host) => (host, "is gone for good"),
            Act::Leave(host) => (host, "leaves for a while"),
            Act::Remove(host) => (host, "is removed"),
            Act::Describe(host, said) if *said == open() => (host, "takes work"),
            Act::Describe(host, said) if said.drain.is_some() => (host, "is drained"),
            Act::Describe(host, _) => (host, "is cordoned"),
            Act::Cut(pairs) => {
                f.write_str("cut")?;
                return pairs
                    .iter()
                    .try_for_each(|(from, to)| write!(f, " {}>{}", from + 1, to + 1));
            }
            Act::Mend(_) => return f.write_str("mended"),
            Act::Spoil => return f.write_str("packets are lost, doubled and late"),
            other => return write!(f, "{other:?}"),
        };
        write!(f, "h{} {what}", host + 1)
    }
}

/// It takes work.
pub(super) fn open() -> Description {
    Description { cordoned: Some(false), ..Description::default() }
}
