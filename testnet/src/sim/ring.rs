//! The watch ring in virtual time: 2 to 60 members, and everything that may befall them.
//!
//!     join ─▶ one dies in fair weather ─▶ faults ─▶ heal ─▶ many die ─▶ judged ─▶ many are split
//!
//! Each member runs the shipped core; streams and watches between them are a model
//! of what the kernel and the swarm do. Some of the dead stay dead, and all others
//! have to know exactly that in the end. Follows from its seed alone.

mod bulletins;
mod member;
mod vouching;
mod wires;

use std::collections::BTreeMap;

use gossip_core::watch::{Cause, FULL_MAX, Opinion, Seen};
use starling_core::effect::Dice as _;

use self::member::{Member, State};
use self::wires::Wires;
use super::dice::Seeded;

/// The most members of a run.
pub const MEMBERS_MAX: usize = 60;

/// Most runs have no more.
const SMALL: usize = 8;

/// One dies then, while nothing else is wrong.
const FIRST_DEATH: u64 = 12_000;

/// All others know it by then, if its host closes its connections.
const EVIDENCE_MS: u64 = 200;

/// And by then if nothing is heard of it any more.
const SILENCE_MS: u64 = 6_000;

/// Faults begin and end.
const FAULTS_AT: u64 = 20_000;
const HEAL_AT: u64 = 70_000;

/// Some die for good then: all had met them before.
const LAST_DEATHS: u64 = HEAL_AT + 10_000;

/// All opinions are true by then, and stay so until the end.
const TRUE_AT: u64 = LAST_DEATHS + 20_000;
const END_AT: u64 = TRUE_AT + 10_000;

/// So much later where not all are connected: one that is left alone accuses those whom it never
/// met only after it has dialed them, one after the other.
const UNMET_MS: u64 = 7_000;

/// Where not all are connected it goes on: those who are left are split, until then.
const WHOLE_AT: u64 = END_AT + 15_000;
const SPARSE_END_AT: u64 = WHOLE_AT + 20_000;

/// A flaw on purpose, which the judge must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// A refused connection looks like any other failure.
    NoRefusal,
    /// A paused member believes that no time has passed for it, and much for the others.
    NoLateness,
    /// Whom a member heard once it hears for ever, by its bulletins.
    Boasting,
    /// Only those are dialed who are the nearest of all members, dead or alive.
    NoWidening,
}

/// What to run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The fewest members of a run.
    pub least: usize,
    /// The most.
    pub most: usize,
    /// A flaw on purpose.
    pub flaw: Option<Flaw>,
    /// Write down everything that happens.
    pub trace: bool,
}

#[derive(Clone, Debug)]
enum Event {
    Happens(usize, u64, Happening),
    /// Streams are made and time out.
    Streams,
    /// That member tells which logs it holds.
    Lives(usize),
    Act(Act),
    Judge,
    /// Who is taken for alive is looked at.
    Vouching,
}

/// What happens to one member, in the start that has the number.
#[derive(Clone, Debug)]
enum Happening {
    Tick,
    /// It says that it lives, on watches and streams.
    Pulse(u64),
    Input(Box<gossip_core::watch::Input>),
    Watch(usize, u64, Seen),
    Bulletin(gossip_core::wire::Age, std::rc::Rc<bulletins::Bulletin>),
}

#[derive(Clone, Debug)]
enum Act {
    /// Packets are lost, doubled and late.
    Spoil,
    Cut(Vec<(usize, usize)>),
    Mend(Vec<(usize, usize)>),
    Kill(usize, State),
    Start(usize),
    Pause(usize),
    Resume(usize),
    Starve(usize, bool),
    Heal {
        starts: bool,
    },
}

/// What one run showed.
#[derive(Clone, Debug, Default)]
pub struct Shown {
    /// How many members it had.
    pub members: usize,
    /// How long after an agent's death all others knew of it, where one died in fair weather.
    pub known_ms: Option<u64>,
    /// Verdicts told by all members together.
    pub verdicts: usize,
    /// Where not all are connected: the longest that one went without word of another that it
    /// could have reached.
    pub unheard_ms: u64,
    /// And the longest that it took one for alive after it was dead or cut off in fair weather.
    pub believed_ms: u64,
    /// What was wrong.
    pub complaints: Vec<String>,
}

struct Ring {
    now: u64,
    number: u64,
    /// By time, and of one time in the order in which they were caused.
    queue: BTreeMap<(u64, u64), Event>,
    dice: Seeded,
    members: Vec<Member>,
    wires: Wires,
    flaw: Option<Flaw>,
    trace: bool,
    /// Nothing is ever cut or killed: whoever is never paused nor starved is never doubted.
    is_gentle: bool,
    first: (usize, State),
    vouching: vouching::Vouching,
    shown: Shown,
}

/// Runs `count` seeds from `first` on, on all cores of this machine.
pub fn run_many(first: u64, count: u64, options: Options) -> Vec<(u64, Shown)> {
    super::each(first, count, |seed| run(seed, options))
}

/// Runs one seed; a trace goes to the standard error.
pub fn run(seed: u64, Options { least, most, flaw, trace }: Options) -> Shown {
    let mut dice = Seeded::new(seed);
    // Small clusters are the more delicate ones, and the more common.
    let most = most.min(if least <= SMALL && dice.chance(700) { SMALL } else { MEMBERS_MAX });
    let count = least + dice.index(most.saturating_sub(least) + 1);
    let state = if dice.chance(500) { State::AgentDead } else { State::HostDead };
    let first = (dice.index(count), state);
    let is_gentle = dice.chance(250);
    let members = (0..count).map(|index| Member::new(index, &mut dice)).collect();
    let mut ring = Ring {
        now: 0,
        number: 0,
        queue: BTreeMap::new(),
        wires: Wires::new(count),
        members,
        flaw,
        trace,
        is_gentle,
        first,
        vouching: vouching::Vouching::new(count),
        shown: Shown { members: count, ..Shown::default() },
        dice,
    };
    for index in 0..count {
        ring.start(index);
    }
    ring.plan();
    ring.after(0, Event::Streams);
    while let Some(((at, _), event)) = ring.queue.pop_first() {
        if at > if ring.is_sparse() { SPARSE_END_AT } else { END_AT } {
            break;
        }
        ring.now = at;
        ring.happen(event);
    }
    ring.shown
}

impl Ring {
    fn is_sparse(&self) -> bool {
        self.members.len() > FULL_MAX + 1
    }

    fn after(&mut self, delay: u64, event: Event) {
        self.number += 1;
        self.queue.insert((self.now + delay, self.number), event);
    }

    fn tell(&mut self, delay: u64, to: usize, happening: Happening) {
        let start = self.members[to].starts;
        self.after(delay, Event::Happens(to, start, happening));
    }

    /// Draws what breaks, and when it is whole again.
    fn plan(&mut self) {
        let count = self.members.len();
        self.after(FAULTS_AT, Event::Act(Act::Spoil));
        if !self.is_gentle {
            let (first, state) = self.first;
            self.after(FIRST_DEATH, Event::Act(Act::Kill(first, state)));
            self.after(FAULTS_AT - 500, Event::Act(Act::Start(first)));
            self.after(FIRST_DEATH + 1, Event::Judge);
        }
        for _ in 0..self.dice.range(4, 16) {
            let (at, index) = (self.dice.range(FAULTS_AT, HEAL_AT - 2000), self.dice.index(count));
            let lasts = self.dice.range(300, 15_000);
            let end = (at + lasts).min(HEAL_AT - 1);
            let kind = if self.is_gentle { self.dice.below(2) } else { self.dice.below(8) };
            let (begin, over) = match kind {
                0 => (Act::Pause(index), Act::Resume(index)),
                1 => (Act::Starve(index, true), Act::Starve(index, false)),
                2 | 3 => {
                    let sides: Vec<_> = (0..count).map(|_| self.dice.index(2)).collect();
                    let pairs = super::link::between(&sides);
                    (Act::Cut(pairs.clone()), Act::Mend(pairs))
                }
                4 => {
                    let other = self.dice.index(count);
                    (Act::Cut(vec![(index, other)]), Act::Mend(vec![(index, other)]))
                }
                5 => (Act::Kill(index, State::HostDead), Act::Start(index)),
                _ => (Act::Kill(index, State::AgentDead), Act::Start(index)),
            };
            self.after(at, Event::Act(begin));
            self.after(end, Event::Act(over));
        }
        // Neighbours die at once, so that nobody is left who watched the last of them.
        let some = self.dice.index(count);
        let order = wires::by_place(&self.members);
        let from = self.dice.index(count);
        let state = if self.dice.chance(500) { State::AgentDead } else { State::HostDead };
        for step in 0..if self.is_gentle { 0 } else { some } {
            let index = order[(from + step) % count];
            self.after(LAST_DEATHS, Event::Act(Act::Kill(index, state)));
        }
        self.after(HEAL_AT, Event::Act(Act::Heal { starts: true }));
        self.after(TRUE_AT + if self.is_sparse() { UNMET_MS } else { 0 }, Event::Judge);
        if self.is_sparse() {
            self.after(0, Event::Vouching);
        }
        if self.is_sparse() && !self.is_gentle {
            let share = self.dice.range(20, 500);
            let sides: Vec<_> = (0..count).map(|_| usize::from(self.dice.chance(share))).collect();
            self.after(END_AT + 1, Event::Act(Act::Cut(super::link::between(&sides))));
            self.after(WHOLE_AT, Event::Act(Act::Heal { starts: false }));
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Happens(to, start, happening) => self.happens(to, start, happening),
            Event::Streams => self.streams(),
            Event::Lives(from) => self.spread_lives(from),
            Event::Act(act) => self.act(act),
            Event::Judge if self.now < FAULTS_AT => self.judge_first_death(),
            Event::Judge => self.judge_all(),
            Event::Vouching => self.judge_vouching(),
        }
    }

    fn note(&self, text: impl FnOnce() -> String) {
        if self.trace {
            eprintln!("{:>7.3} {}", self.now as f64 / 1000.0, text());
        }
    }

    fn act(&mut self, act: Act) {
        self.note(|| format!("{act:?}"));
        match act {
            Act::Spoil => self.wires.links.spoil(),
            Act::Cut(pairs) => self.wires.links.cut(&pairs),
            Act::Mend(pairs) => self.wires.links.mend(&pairs),
            Act::Kill(index, state) => self.kill(index, state),
            Act::Start(index) => self.start(index),
            Act::Pause(index) => {
                let member = &mut self.members[index];
                (member.is_paused, member.was_hindered) = (member.state == State::Up, true);
            }
            Act::Resume(index) => self.resume(index),
            Act::Starve(index, is_starved) => {
                let member = &mut self.members[index];
                (member.is_starved, member.was_hindered) = (is_starved, true);
            }
            Act::Heal { starts } => {
                self.wires.links.heal();
                for index in (0..self.members.len()).filter(|_| starts) {
                    self.members[index].is_starved = false;
                    self.resume(index);
                    self.start(index);
                }
            }
        }
    }

    /// Whether all others know of the first death; looked at until they do.
    fn judge_first_death(&mut self) {
        let (dead, state) = self.first;
        let knows = |it: &Member| it.index == dead || it.thinks(dead) != Opinion::Alive;
        let took = self.now - FIRST_DEATH;
        if self.members.iter().all(knows) {
            self.shown.known_ms = (state == State::AgentDead).then_some(took);
            return;
        }
        let limit = if state == State::AgentDead { EVIDENCE_MS } else { SILENCE_MS };
        if took > limit {
            let ignorant = self.members.iter().filter(|it| !knows(it)).count();
            self.complain(format!("{ignorant} do not know of a {state:?} after {limit} ms"));
            return;
        }
        self.after(5, Event::Judge);
    }

    /// Whether everybody who lives thinks the truth of everybody.
    fn judge_all(&mut self) {
        for by in 0..self.members.len() {
            for about in (0..self.members.len()).filter(|about| *about != by) {
                if self.members[by].state != State::Up {
                    continue;
                }
                let (state, thought) = (self.members[about].state, self.members[by].thinks(about));
                let is_true = match state {
                    State::Up => thought == Opinion::Alive,
                    State::AgentDead | State::HostDead => matches!(thought, Opinion::Dead(_)),
                };
                if !is_true {
                    self.complain(format!(
                        "m{by} thinks {thought:?} of m{about}, which is {state:?}"
                    ));
                }
            }
        }
        if self.now + 500 <= END_AT {
            self.after(500, Event::Judge);
        } else if self.now < WHOLE_AT {
            self.after(SPARSE_END_AT - self.now, Event::Judge);
        }
    }

    /// A member told its agent of another opinion.
    fn judge_verdict(&mut self, by: usize, about: usize, opinion: Opinion) {
        self.shown.verdicts += 1;
        self.note(|| format!("m{by} thinks {opinion:?} of m{about}"));
        let is_blameless = !self.members[about].was_hindered;
        if self.is_gentle && is_blameless && opinion != Opinion::Alive {
            self.complain(format!(
                "m{by} thinks {opinion:?} of m{about}, which was never hindered"
            ));
        }
        if opinion == Opinion::Suspect(Cause::Ended) && self.members[about].starts == 1 {
            let is_up = self.members[about].state == State::Up;
            if is_up {
                self.complain(format!("m{by} thinks that m{about} ended, and it never did"));
            }
        }
    }

    fn complain(&mut self, what: String) {
        if self.shown.complaints.len() < 10 {
            self.shown.complaints.push(format!("{:>7.3} {what}", self.now as f64 / 1000.0));
        }
    }
}
