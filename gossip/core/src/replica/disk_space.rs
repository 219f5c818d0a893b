//! How much room a node's disk has for its log, in as many words as lead to different acts.

/// The room under a node's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Room {
    /// As usual.
    #[default]
    Enough,
    /// The disk is full, and a reserve is used up: it is for the ends of what runs, and for
    /// what makes room. Nothing new should be taken on.
    Reserve,
    /// Nothing can be written: what is to be written waits.
    Nothing,
}
