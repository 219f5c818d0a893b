//! The tie-breaker's store, and each host's calls to it. A read and its write are separate steps.

use std::collections::BTreeMap;

use mirror_core::{Acceptor, Incarnation, Question, Version, Vote};

use crate::host::Id;

/// A host, and whether the call is a request.
pub(crate) type Lane = (Id, bool);
pub(crate) type Answer = (Version<Id>, Option<Vote<Id>>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Call {
    Reading(Question<Id>),
    /// With the number of the objects that it has read, and the next one.
    Writing(Question<Id>, usize, Box<(Acceptor<Id>, Option<Vote<Id>>)>),
    Answering(Answer),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Store {
    pub(crate) incarnation: Incarnation,
    registers: BTreeMap<Version<Id>, Vec<Acceptor<Id>>>,
    calls: BTreeMap<Lane, Call>,
    /// What each process has seen of the register that it uses.
    seen: BTreeMap<Id, (Version<Id>, Vec<Acceptor<Id>>)>,
}

impl Store {
    pub(crate) fn lanes(&self) -> impl Iterator<Item = Lane> {
        self.calls.keys().copied()
    }

    pub(crate) fn ask(&mut self, host: Id, question: Question<Id>) {
        self.calls.entry((host, question.request.is_some())).or_insert(Call::Reading(question));
    }

    pub(crate) fn fail(&mut self, lane: Lane) {
        self.calls.remove(&lane);
    }

    pub(crate) fn forget(&mut self, host: Id) {
        self.calls.retain(|(caller, _), _| *caller != host);
        self.seen.remove(&host);
    }

    /// It loses all votes, and the calls that are under way fail.
    pub(crate) fn restore(&mut self) {
        self.registers.clear();
        self.calls.clear();
    }

    /// Takes the next step of a call.
    pub(crate) fn advance(&mut self, lane: Lane, is_exclusive: bool) -> Option<Answer> {
        let (version, next) = match self.calls.remove(&lane)? {
            Call::Answering(answer) => return Some(answer),
            Call::Reading(question) => {
                let objects = self.registers.get(&question.version).map_or(&[][..], |all| all);
                let seen = self.seen.get(&lane.0).filter(|(of, _)| *of == question.version);
                if question.tiebreaker != self.incarnation
                    || seen.is_some_and(|(_, seen)| !objects.starts_with(seen))
                {
                    return None;
                }
                let old = objects.last().cloned().unwrap_or_default();
                let (mut new, version) = (old.clone(), question.version);
                match question.answer(&mut new) {
                    reply if new == old => (version, Call::Answering((version, reply))),
                    reply => (version, Call::Writing(question, objects.len(), (new, reply).into())),
                }
            }
            Call::Writing(question, count, next) => {
                let (new, reply) = *next;
                let objects = self.registers.entry(question.version).or_default();
                if objects.len() != count && is_exclusive {
                    self.calls.insert(lane, Call::Reading(question));
                    return None;
                }
                objects.truncate(count);
                objects.push(new);
                (question.version, Call::Answering((question.version, reply)))
            }
        };
        if self.seen.get(&lane.0).is_none_or(|(of, _)| *of <= version) {
            let objects = self.registers.get(&version).cloned().unwrap_or_default();
            self.seen.insert(lane.0, (version, objects));
        }
        self.calls.insert(lane, next);
        None
    }
}
