//! The part of ZooKeeper's protocol that Mesos clients use to find a master.
//!
//! Every path is a directory whose only child describes this peer. A client that loses this peer
//! connects to the next address of its list, and finds a new master there.

/// The longest request that is read.
pub const REQUEST_BYTES_MAX: u32 = 64 << 10;

const EXISTS: i32 = 3;
const GET_DATA: i32 = 4;
const GET_CHILDREN: i32 = 8;
const PING: i32 = 11;
const GET_CHILDREN_WITH_STAT: i32 = 12;
const AUTH: i32 = 100;
const SET_WATCHES: i32 = 101;
const CLOSE: i32 = -11;

const NO_NODE: i32 = -101;
const NOT_READ_ONLY: i32 = -119;

/// Clients ping at a third of this, and try the next address after two thirds of silence.
pub const SESSION_MS: i32 = 6000;

/// The one node that exists.
#[derive(Clone, Debug)]
pub struct Master {
    /// It must differ between peers: clients ignore a child whose name is unchanged.
    pub number: u32,
    pub info: String,
}

fn int(bytes: &[u8], at: usize) -> Option<i32> {
    Some(i32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

/// Accepts any session, also one that another peer began.
pub fn connected(request: &[u8], fresh_session: u64) -> Option<Vec<u8>> {
    let session =
        Some(u64::from_be_bytes(*request.get(16..)?.first_chunk()?)).filter(|it| *it != 0);
    let session = session.unwrap_or(fresh_session).to_be_bytes();
    let (version, is_read_only) = ([0; 4], [0]);
    Some(sized(
        &[&version[..], &SESSION_MS.to_be_bytes(), &session, &sized(&[0; 16]), &is_read_only]
            .concat(),
    ))
}

/// The framed reply and whether it is the last, or `None` for a malformed request.
pub fn reply(request: &[u8], master: &Master) -> Option<(Vec<u8>, bool)> {
    let (xid, operation) = (int(request, 0)?, int(request, 4)?);
    let child = format!("json.info_{:010}", master.number % 1_000_000_000);
    let (error, body) = match operation {
        PING | AUTH | SET_WATCHES | CLOSE => (0, Vec::new()),
        EXISTS | GET_DATA | GET_CHILDREN | GET_CHILDREN_WITH_STAT => {
            let path = request.get(12..)?.get(..usize::try_from(int(request, 8)?).ok()?)?;
            let name = path.rsplit(|it| *it == b'/').next()?;
            let is_child = name == child.as_bytes();
            let data = if is_child { master.info.as_bytes() } else { &[] };
            let count = u32::from(!is_child).to_be_bytes();
            let stat = [&[0; 52][..], &(data.len() as u32).to_be_bytes(), &count, &[0; 8]].concat();
            let children = if is_child {
                count.to_vec()
            } else {
                [&count[..], &sized(child.as_bytes())].concat()
            };
            match operation {
                _ if !is_child && name.starts_with(b"json.info_") => (NO_NODE, Vec::new()),
                EXISTS => (0, stat),
                GET_DATA => (0, [sized(data), stat].concat()),
                GET_CHILDREN => (0, children),
                _ => (0, [children, stat].concat()),
            }
        }
        _ => (NOT_READ_ONLY, Vec::new()),
    };
    let zxid = [0; 8];
    Some((
        sized(&[&xid.to_be_bytes()[..], &zxid, &error.to_be_bytes(), &body].concat()),
        operation == CLOSE,
    ))
}
