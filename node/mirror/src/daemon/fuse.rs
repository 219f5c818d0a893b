//! The part of the kernel's FUSE protocol that a file system of one file needs.
//!
//! The layouts are those of `linux/fuse.h`, version 7.31, in the host's byte order.

use std::io;

use rustix::io::Errno;

use crate::storage::blocks::BLOCK_BYTES;
use crate::storage::buffer::BUFFER_BYTES;

/// A request must fit into a buffer with its header.
const WRITE_BYTES_MAX: usize = BUFFER_BYTES - BLOCK_BYTES;
// A write goes to the replicas in one frame, extended to whole blocks.
const _: () = assert!(WRITE_BYTES_MAX + BLOCK_BYTES <= crate::frames::BYTES_MAX);
const IN_HEADER_BYTES: usize = 40;
/// Before the data of a write.
const WRITE_IN_BYTES: usize = 40;

const ASYNC_READ: u32 = 1 << 0;
const BIG_WRITES: u32 = 1 << 5;
const ASYNC_DIO: u32 = 1 << 15;
const MAX_PAGES: u32 = 1 << 22;
const OPEN_DIRECT_IO: u32 = 1 << 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation<'a> {
    Init {
        flags: u32,
    },
    GetAttributes,
    Statistics,
    Open,
    Read {
        offset: u64,
        length: usize,
    },
    Write {
        handle: u64,
        offset: u64,
        bytes: &'a [u8],
    },
    Sync {
        handle: u64,
    },
    Allocate {
        handle: u64,
        offset: u64,
        length: u64,
        mode: u32,
    },
    /// It succeeds with an empty reply.
    Release,
    /// It takes no reply.
    Forget,
    Unsupported,
}

/// Returns the request's number too.
pub(super) fn parse(request: &[u8]) -> Option<(u64, Operation<'_>)> {
    let word = |at: usize| Some(u32::from_ne_bytes(*request.get(at..)?.first_chunk()?));
    let long = |at: usize| Some(u64::from_ne_bytes(*request.get(at..)?.first_chunk()?));
    let body = IN_HEADER_BYTES;
    word(0).filter(|length| *length as usize == request.len() && request.len() >= body)?;
    let operation = match word(4)? {
        2 | 42 => Operation::Forget,
        3 => Operation::GetAttributes,
        14 => Operation::Open,
        15 => {
            let length = Some(word(body + 16)? as usize).filter(|own| *own <= WRITE_BYTES_MAX)?;
            Operation::Read { offset: long(body + 8)?, length }
        }
        16 => {
            let (bytes, length) = (request.get(body + WRITE_IN_BYTES..)?, word(body + 16)?);
            let bytes = Some(bytes).filter(|bytes| bytes.len() == length as usize)?;
            Operation::Write { handle: long(body)?, offset: long(body + 8)?, bytes }
        }
        17 => Operation::Statistics,
        18 | 38 => Operation::Release,
        20 => Operation::Sync { handle: long(body)? },
        26 => Operation::Init { flags: word(body + 12)? },
        43 => Operation::Allocate {
            handle: long(body)?,
            offset: long(body + 8)?,
            length: long(body + 16)?,
            mode: word(body + 24)?,
        },
        _ => Operation::Unsupported,
    };
    Some((long(8)?, operation))
}

/// Decodes a request, for fuzzing.
pub fn check_fuse_request(request: &[u8]) -> io::Result<Vec<u8>> {
    parse(request).map(|_| request.to_vec()).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn fields(longs: &[u64], words: &[u32]) -> Vec<u8> {
    let longs = longs.iter().flat_map(|long| long.to_ne_bytes());
    longs.chain(words.iter().flat_map(|word| word.to_ne_bytes())).collect()
}

/// Precedes the bytes of a reply.
pub(super) fn header(number: u64, reply: Result<&[u8], Errno>) -> Vec<u8> {
    let length = 16 + reply.map_or(0, <[u8]>::len) as u32;
    let error = reply.err().map_or(0, |error| -error.raw_os_error());
    [fields(&[], &[length, error.cast_unsigned()]), fields(&[number], &[])].concat()
}

/// The kernel sends at most `in_flight` asynchronous reads and writes at once.
pub(super) fn init_reply(offered: u32, in_flight: u16) -> Vec<u8> {
    let flags = offered & (ASYNC_READ | BIG_WRITES | ASYNC_DIO | MAX_PAGES);
    let pages = (WRITE_BYTES_MAX / rustix::param::page_size()) as u16;
    let mut reply = fields(&[], &[7, 31, 0, flags]);
    reply.extend([in_flight; 2].map(u16::to_ne_bytes).as_flattened());
    reply.extend(fields(&[], &[WRITE_BYTES_MAX as u32, 1]));
    reply.extend(pages.to_ne_bytes());
    reply.resize(64, 0);
    reply
}

/// Of a file that only root can use. The kernel does not cache them.
pub(super) fn attributes_reply(size: u64) -> Vec<u8> {
    fields(&[0, 0, 1, size, size / 512, 0, 0, 0], &[0, 0, 0, 0o100_600, 1, 0, 0, 0, 4096, 0])
}

pub(super) fn statistics_reply() -> Vec<u8> {
    fields(&[0; 5], &[512, 255, 0, 0, 0, 0, 0, 0, 0, 0])
}

pub(super) fn open_reply(handle: u64) -> Vec<u8> {
    fields(&[handle], &[OPEN_DIRECT_IO, 0])
}

pub(super) fn write_reply(length: usize) -> Vec<u8> {
    fields(&[], &[length as u32, 0])
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn a_write_is_decoded_whole_or_refused() {
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        for _ in 0..500 {
            let (number, handle, offset) = rng.random();
            let bytes = &vec![rng.random::<u8>(); rng.random_range(1..9000)];
            let length = bytes.len() as u32;
            let mut request = [
                &fields(&[], &[80 + length, 16]),
                &fields(&[number, 1, 0, 0, handle, offset], &[length, 0, 0, 0, 0, 0]),
                bytes,
            ]
            .map(Vec::as_slice)
            .concat();
            assert_eq!(parse(&request), Some((number, Operation::Write { handle, offset, bytes })));
            request.truncate(rng.random_range(4..request.len()));
            assert_eq!(parse(&request), None);
            let shorter = request.len() as u32;
            request[..4].copy_from_slice(&shorter.to_ne_bytes());
            assert_eq!(parse(&request), None);
        }
    }
}
