//! The SPDY/3.1 frames that Kubernetes port forwarding uses. Pure.
//!
//! ```text
//! control   1 │ version (15 bits) │ type (16) │ flags (8) │ length (24) │ payload
//! data      0 │ stream (31 bits)              │ flags (8) │ length (24) │ payload
//! ```
//!
//! The header blocks of one direction form one zlib stream. Kubernetes clients do not use SPDY's
//! flow control, so settings and window updates are skipped.

use std::collections::BTreeMap;

use flate2::{Decompress, FlushDecompress};

pub const FRAME_BYTES_MAX: usize = 1 << 20;
/// The limit on a header block after decompression.
pub const HEADER_BYTES_MAX: usize = 4 << 10;

const HEAD_BYTES: usize = 8;
const STREAM_MASK: u32 = 0x7fff_ffff;
const LENGTH_MASK: u32 = 0x00ff_ffff;
const FIN: u32 = 1 << 24;
/// The control bit and the version.
const CONTROL: u32 = 0x8003_0000;
const SYN_STREAM: u32 = CONTROL | 1;
const SYN_REPLY: u32 = CONTROL | 2;
const RST_STREAM: u32 = CONTROL | 3;
const PING: u32 = CONTROL | 6;
const HEADERS: u32 = CONTROL | 8;
const REFUSED_STREAM: u32 = 3;
/// The associated stream, priority and slot of a SYN_STREAM.
const UNUSED_OPEN_BYTES: usize = 6;

/// Deflate with a preset dictionary.
const ZLIB_HEADER: [u8; 2] = [0x78, 0xbb];
const DICTIONARY_ADLER32: u32 = 0xe3c6_a7c2;
/// The protocol's dictionary has each of these words after its length, and then the tail.
const DICTIONARY_WORDS: &str = "\
    options,head,post,put,delete,trace,accept,accept-charset,accept-encoding,accept-language,\
    accept-ranges,age,allow,authorization,cache-control,connection,content-base,\
    content-encoding,content-language,content-length,content-location,content-md5,content-range,\
    content-type,date,etag,expect,expires,from,host,if-match,if-modified-since,if-none-match,\
    if-range,if-unmodified-since,last-modified,location,max-forwards,pragma,proxy-authenticate,\
    proxy-authorization,range,referer,retry-after,server,te,trailer,transfer-encoding,upgrade,\
    user-agent,vary,via,warning,www-authenticate,method,get,status,200 OK,version,HTTP/1.1,url,\
    public,set-cookie,keep-alive,origin";
const DICTIONARY_TAIL: &str = "\
    100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505\
    203 Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 \
    Unauthorized403 Forbidden404 Not Found500 Internal Server Error501 Not Implemented503 \
    Service UnavailableJan Feb Mar Apr May Jun Jul Aug Sept Oct Nov Dec 00:00:00 Mon, Tue, Wed, \
    Thu, Fri, Sat, Sun, GMTchunked,text/html,image/png,image/jpg,image/gif,application/xml,\
    application/xhtml+xml,text/plain,text/javascript,publicprivatemax-age=gzip,deflate,\
    sdchcharset=utf-8charset=iso-8859-1,utf-,*,enq=0.";

pub type Headers = BTreeMap<String, String>;

/// `is_last` ends the sender's side of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// SYN_STREAM.
    Open {
        stream: u32,
        headers: Headers,
        is_last: bool,
    },
    /// SYN_REPLY.
    Accept {
        stream: u32,
    },
    Data {
        stream: u32,
        bytes: Vec<u8>,
        is_last: bool,
    },
    Reset {
        stream: u32,
    },
    Ping {
        id: u32,
    },
}

/// Each of these ends the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("the frame is not SPDY version 3")]
    Version,
    #[error("a frame or header block is too large")]
    TooLarge,
    #[error("a frame or header block is incomplete")]
    Truncated,
    #[error("a header block cannot be decompressed")]
    Compression,
    #[error("a header is not UTF-8")]
    Encoding,
}

#[derive(Debug, Default)]
pub struct Decoder {
    buffer: Vec<u8>,
    consumed: usize,
    inflater: Inflater,
}

impl Decoder {
    /// Adds received bytes. To bound the buffer, take all complete frames before adding more.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..self.consumed);
        self.consumed = 0;
        self.buffer.extend_from_slice(bytes);
    }

    /// `None` means that more bytes are needed.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, DecodeError> {
        loop {
            let mut rest = &self.buffer[self.consumed..];
            if rest.len() < HEAD_BYTES {
                return Ok(None);
            }
            let (kind, second) = (take_u32(&mut rest)?, take_u32(&mut rest)?);
            let (length, is_last) = ((second & LENGTH_MASK) as usize, (second & FIN) != 0);
            if length > FRAME_BYTES_MAX {
                return Err(DecodeError::TooLarge);
            }
            let Some(mut payload) = rest.get(..length) else { return Ok(None) };
            self.consumed += HEAD_BYTES + length;
            let frame = match kind {
                0..=STREAM_MASK => Frame::Data { stream: kind, bytes: payload.to_vec(), is_last },
                SYN_STREAM => {
                    let stream = take_u32(&mut payload)? & STREAM_MASK;
                    take(&mut payload, UNUSED_OPEN_BYTES)?;
                    Frame::Open { stream, headers: self.inflater.headers(payload)?, is_last }
                }
                SYN_REPLY | HEADERS => {
                    let stream = take_u32(&mut payload)? & STREAM_MASK;
                    // Later blocks may refer to this one.
                    self.inflater.headers(payload)?;
                    match kind {
                        SYN_REPLY => Frame::Accept { stream },
                        _ => Frame::Data { stream, bytes: Vec::new(), is_last },
                    }
                }
                RST_STREAM => Frame::Reset { stream: take_u32(&mut payload)? & STREAM_MASK },
                PING => Frame::Ping { id: take_u32(&mut payload)? },
                _ if (kind >> 16) == (CONTROL >> 16) => continue,
                _ => return Err(DecodeError::Version),
            };
            return Ok(Some(frame));
        }
    }
}

/// Empty until the first header block.
#[derive(Debug, Default)]
struct Inflater(Option<Decompress>);

impl Inflater {
    fn headers(&mut self, mut block: &[u8]) -> Result<Headers, DecodeError> {
        let is_first = self.0.is_none();
        // The zlib stream never ends, so everything after its header is raw deflate.
        let state = self.0.get_or_insert_with(|| Decompress::new(false));
        if is_first {
            take(&mut block, ZLIB_HEADER.len())?;
            if take_u32(&mut block)? != DICTIONARY_ADLER32
                || state.set_dictionary(&dictionary()).is_err()
            {
                return Err(DecodeError::Compression);
            }
        }
        let (mut plain, before) = (Vec::with_capacity(HEADER_BYTES_MAX + 1), state.total_in());
        let result = state.decompress_vec(block, &mut plain, FlushDecompress::Sync);
        if plain.len() > HEADER_BYTES_MAX {
            return Err(DecodeError::TooLarge);
        }
        if result.is_err() || state.total_in() - before != block.len() as u64 {
            return Err(DecodeError::Compression);
        }
        let (mut rest, mut headers) = (plain.as_slice(), Headers::new());
        for _ in 0..take_u32(&mut rest)? {
            headers.insert(take_text(&mut rest)?, take_text(&mut rest)?);
        }
        Ok(headers)
    }
}

#[derive(Debug, Default)]
pub struct Encoder {
    has_sent_headers: bool,
}

impl Encoder {
    /// The frame must be within [`FRAME_BYTES_MAX`] and [`HEADER_BYTES_MAX`].
    pub fn encode(&mut self, frame: &Frame) -> Vec<u8> {
        match frame {
            Frame::Open { stream, headers, is_last } => {
                let block = self.block(headers);
                framed(
                    SYN_STREAM,
                    *is_last,
                    &[&stream.to_be_bytes(), &[0; UNUSED_OPEN_BYTES], &block],
                )
            }
            Frame::Accept { stream } => {
                framed(SYN_REPLY, false, &[&stream.to_be_bytes(), &self.block(&Headers::new())])
            }
            Frame::Data { stream, bytes, is_last } => {
                framed(*stream, *is_last, &[bytes.as_slice()])
            }
            Frame::Reset { stream } => {
                framed(RST_STREAM, false, &[&stream.to_be_bytes(), &REFUSED_STREAM.to_be_bytes()])
            }
            Frame::Ping { id } => framed(PING, false, &[&id.to_be_bytes()]),
        }
    }

    /// A server's blocks are empty, so they are stored uncompressed and need no compressor state.
    fn block(&mut self, headers: &Headers) -> Vec<u8> {
        let mut plain = (headers.len() as u32).to_be_bytes().to_vec();
        for (name, value) in headers {
            put_text(&mut plain, name);
            put_text(&mut plain, value);
        }
        let mut block = Vec::<u8>::new();
        if !std::mem::replace(&mut self.has_sent_headers, true) {
            block.extend(ZLIB_HEADER);
            block.extend(DICTIONARY_ADLER32.to_be_bytes());
        }
        // An empty stored block is a sync flush.
        for stored in [plain, Vec::new()] {
            let length = stored.len() as u16;
            block.push(0);
            block.extend(length.to_le_bytes());
            block.extend((!length).to_le_bytes());
            block.extend(stored);
        }
        block
    }
}

/// Decodes the complete frames of a connection that arrives in pieces of this size.
///
/// For fuzzing: the result does not depend on the size, and survives encoding and decoding again.
pub fn decode_all(bytes: &[u8], piece_bytes: usize) -> Result<Vec<Frame>, DecodeError> {
    let (mut decoder, mut frames) = (Decoder::default(), Vec::new());
    for piece in bytes.chunks(piece_bytes.max(1)) {
        decoder.push(piece);
        while let Some(frame) = decoder.next_frame()? {
            frames.push(frame);
        }
    }
    Ok(frames)
}

fn framed(kind: u32, is_last: bool, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let flags = if is_last { FIN } else { 0 };
    let mut frame = [kind.to_be_bytes(), (flags | length as u32).to_be_bytes()].concat();
    for part in parts {
        frame.extend_from_slice(part);
    }
    frame
}

fn dictionary() -> Vec<u8> {
    let mut dictionary = Vec::new();
    for word in DICTIONARY_WORDS.split(',') {
        put_text(&mut dictionary, word);
    }
    dictionary.extend_from_slice(DICTIONARY_TAIL.as_bytes());
    dictionary
}

fn put_text(to: &mut Vec<u8>, text: &str) {
    to.extend((text.len() as u32).to_be_bytes());
    to.extend_from_slice(text.as_bytes());
}

fn take<'a>(from: &mut &'a [u8], count: usize) -> Result<&'a [u8], DecodeError> {
    let (taken, rest) = from.split_at_checked(count).ok_or(DecodeError::Truncated)?;
    *from = rest;
    Ok(taken)
}

fn take_u32(from: &mut &[u8]) -> Result<u32, DecodeError> {
    let (taken, rest) = from.split_first_chunk::<4>().ok_or(DecodeError::Truncated)?;
    *from = rest;
    Ok(u32::from_be_bytes(*taken))
}

fn take_text(from: &mut &[u8]) -> Result<String, DecodeError> {
    let length = take_u32(from)? as usize;
    String::from_utf8(take(from, length)?.to_vec()).map_err(|_invalid| DecodeError::Encoding)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// kubectl 1.34 forwards "hi" to port 80.
    const RECORDED: &str = "\
        800300010000003d0000000100000000000078f9e3c6a7c202253a703a2b294a4dcc851625aca9a0808614cb\
        45a024cc6461c0c0c0c0590489c44c50e2663400000000ffff\
        0000000101000000\
        800300010000001800000003000000000000c2aa15540a2512d209000000ffff\
        00000003000000026869";

    fn recorded() -> Vec<u8> {
        data_encoding::HEXLOWER.decode(RECORDED.as_bytes()).expect("hex")
    }

    fn open(stream: u32, kind: &str) -> Frame {
        let headers = [("streamtype", kind), ("port", "80"), ("requestid", "0")];
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Frame::Open { stream, headers: headers.into(), is_last: false }
    }

    fn random_frame(random: &mut StdRng) -> Frame {
        let stream = random.random_range(1..=STREAM_MASK);
        let length = random.random_range(0..300_usize);
        match random.random_range(0..5_u8) {
            0 => open(stream, &"x".repeat(length)),
            1 => Frame::Accept { stream },
            2 => Frame::Reset { stream },
            3 => Frame::Ping { id: random.random() },
            _ => {
                let bytes = (0..length).map(|_| random.random::<u8>()).collect();
                Frame::Data { stream, bytes, is_last: random.random() }
            }
        }
    }

    #[test]
    fn the_dictionary_has_the_checksum_that_clients_send() {
        let (low, high) = dictionary().into_iter().fold((1_u32, 0_u32), |(low, high), byte| {
            let low = (low + u32::from(byte)) % 65_521;
            (low, (high + low) % 65_521)
        });
        assert_eq!((high << 16) | low, DICTIONARY_ADLER32);
    }

    #[test]
    fn kubectl_is_understood() {
        let expected = vec![
            open(1, "error"),
            Frame::Data { stream: 1, bytes: Vec::new(), is_last: true },
            open(3, "data"),
            Frame::Data { stream: 3, bytes: b"hi".to_vec(), is_last: false },
        ];
        assert_eq!(decode_all(&recorded(), 1), Ok(expected));
    }

    #[test]
    fn sizes_are_bounded() {
        let headers = Encoder::default().encode(&open(1, &"x".repeat(HEADER_BYTES_MAX)));
        assert_eq!(decode_all(&headers, 100), Err(DecodeError::TooLarge));
        assert_eq!(decode_all(&[0, 0, 0, 1, 0, 0x10, 0, 1], 8), Err(DecodeError::TooLarge));
    }

    #[test]
    fn random_frames_round_trip_and_damage_does_not_depend_on_splitting() {
        for seed in 0..200 {
            let (mut random, mut encoder) = (StdRng::seed_from_u64(seed), Encoder::default());
            let frames: Vec<_> = (0..20).map(|_| random_frame(&mut random)).collect();
            let encoded: Vec<_> = frames.iter().flat_map(|frame| encoder.encode(frame)).collect();
            let piece = random.random_range(1..100_usize);
            assert_eq!(decode_all(&encoded, piece), Ok(frames), "seed {seed}");
            for mut bytes in [encoded, recorded()] {
                let position = random.random_range(0..bytes.len());
                bytes[position] = random.random();
                assert_eq!(
                    decode_all(&bytes, piece),
                    decode_all(&bytes, bytes.len()),
                    "seed {seed}"
                );
            }
        }
    }
}
