//! Puts a machine's questions to the tie-breaker. A read never waits for a slow request.

use std::sync::Arc;

use gossip_core::id::NodeId;
use mirror_core::{Input, Question};

use super::Volume;
use super::state::State;
use crate::tiebreaker::Register;

#[derive(Default)]
pub(super) struct Asking {
    /// Whether a read, and a request, is under way.
    is_busy: [bool; 2],
    /// Those that this process has used. The last is the newest.
    registers: Vec<Arc<Register>>,
    /// Whether this node has had the only vote since it used them.
    is_winner: bool,
}

impl Volume {
    pub(super) fn ask_tiebreaker(&self, state: &mut State) {
        for is_request in [false, true] {
            if !state.asking.is_busy[usize::from(is_request)]
                && let Some(question) = state.voter.take_question(is_request)
                && let Some(register) = self.register(&mut state.asking, &question)
                && let Some(volume) = self.this.upgrade()
            {
                state.asking.is_busy[usize::from(is_request)] = true;
                self.host().spawn(Box::pin(volume.ask(register, question)));
            }
        }
        if !state.asking.registers.is_empty() {
            self.remove_spent_registers(state);
        }
    }

    fn register(&self, asking: &mut Asking, question: &Question<NodeId>) -> Option<Arc<Register>> {
        if asking.registers.last().is_none_or(|last| last.version != question.version) {
            asking.registers.push(self.tiebreaker.register(self.id, question)?.into());
        }
        asking.registers.last().cloned()
    }

    async fn ask(self: Arc<Self>, register: Arc<Register>, question: Question<NodeId>) {
        let answer = register.ask(&question).await;
        if answer.is_err() && question.request.is_some() {
            self.tiebreaker.check_soon();
        }
        let Ok(mut state) = self.state() else { return };
        state.asking.is_busy[usize::from(question.request.is_some())] = false;
        match answer {
            Ok(vote) => self.drive(&mut state, Input::Answer(question.version, vote)),
            Err(error) => {
                tracing::warn!(volume = self.name(), %error, "cannot ask the tie-breaker")
            }
        }
    }

    /// The votes on a version are spent once the other node has connected with a later one. It has
    /// if that version gave this node the only vote, and the two share the votes again.
    fn remove_spent_registers(&self, state: &mut State) {
        let Some(record) = state.machine().record() else { return };
        let (version, is_shared) = (record.version, record.voters.len() > 1);
        let is_primary = state.machine().tenure().is_some();
        if !is_shared {
            state.asking.is_winner = is_primary;
        } else if std::mem::take(&mut state.asking.is_winner) {
            for register in state.asking.registers.extract_if(.., |own| own.version < version) {
                self.host().spawn(Box::pin(async move { _ = register.remove().await }));
            }
        } else if !is_primary {
            state.asking.registers.retain(|own| own.version == version);
        }
    }
}
