//! The partial faults of `Weather::Mixed`: flaps, switch restarts, hung disks, unfit hosts and leaks.

use gossip_core::condition::NodeCondition;
use starling_core::effect::Dice as _;

use super::WARM_UP;
use super::act::{Act, LoneFault};
use super::dice::Seeded;
use super::link::between;

/// Half of the runs begin with one fault alone. It and its healing are over by then.
pub(super) const ALONE_UNTIL: u64 = WARM_UP + 42_000;
const SYMPTOMS: [NodeCondition; 4] = [
    NodeCondition::MemoryPressure,
    NodeCondition::PidPressure,
    NodeCondition::TunnelDown,
    NodeCondition::DiskFull,
];

pub(super) fn alone(dice: &mut Seeded, hosts: usize) -> Vec<(u64, Act)> {
    let (fault, acts) = draw(dice, hosts, WARM_UP + 1);
    [(WARM_UP, Act::Alone(Some(fault))), (ALONE_UNTIL, Act::Alone(None))]
        .into_iter()
        .chain(acts)
        .collect()
}

pub(super) fn draw(dice: &mut Seeded, hosts: usize, at: u64) -> (LoneFault, Vec<(u64, Act)>) {
    let (host, end) = (dice.index(hosts), at + dice.range(1000, 30_000));
    let cut = |sides: Vec<usize>| {
        vec![(at, Act::Cut(between(&sides))), (end, Act::Mend(between(&sides)))]
    };
    match dice.below(5) {
        0 => (
            LoneFault::Flap(host),
            cut((0..hosts).map(|other| usize::from(other == host)).collect()),
        ),
        1 => (LoneFault::SwitchRestart, cut((0..hosts).collect())),
        2 => {
            let (symptom, end) =
                (|is_present| Act::Symptom(host, NodeCondition::DiskHung, is_present), at + 32_000);
            (
                LoneFault::HungDisk(host),
                vec![
                    (at, Act::Hang(host, true)),
                    (at + 15_000, symptom(true)),
                    (end, Act::Hang(host, false)),
                    (end, symptom(false)),
                ],
            )
        }
        3 => {
            let symptom = SYMPTOMS[dice.index(SYMPTOMS.len())];
            (
                LoneFault::Unfit(host),
                vec![
                    (at, Act::Symptom(host, symptom, true)),
                    (at + 42_000, Act::Symptom(host, symptom, false)),
                ],
            )
        }
        _ => (
            LoneFault::Leak(host),
            vec![
                (at, Act::Leak(Some(host))),
                (at + 3000, Act::KillHost(host)),
                (end + 3000, Act::Leak(None)),
                (end + 3000, Act::Start(host)),
            ],
        ),
    }
}
