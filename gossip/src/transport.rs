//! Connections between members: sockets, addresses, discovery and streams.

pub(crate) mod address;
pub(crate) mod address_book;
pub(crate) mod backlog;
pub(crate) mod close_timeout;
pub(crate) mod lan_discovery;
pub(crate) mod lazy_stream;
pub(crate) mod link;
pub(crate) mod listen;
pub(crate) mod peer_ids;
pub(crate) mod port_reuse;
pub(crate) mod probe;
pub(crate) mod rate_limit;
pub(crate) mod request_streams;
pub(crate) mod stream;
pub(crate) mod stream_opener;
pub(crate) mod swarm;
