//! Hostile bytes for everything that reads a member's: changes of documents, records, frames.
//!
//! ```text
//! corpus, honest input ─▶ breed: cut, doubled, turned, spliced, its checksum put right
//!                      ─▶ attempt: refused or taken; what was taken is sound, and in no time,
//!                                  and a node that hears it goes on
//! ```
//!
//! The hunt runs in processes of its own, since what it looks for may end them: [`hunt`].
//! `parsers` adds targets for job decoders, job fields and host network configuration.

mod breed;
pub mod hunt;
mod mind;
mod odd;
mod parsers;

use std::mem::discriminant;
use std::panic::{AssertUnwindSafe, catch_unwind};

use gossip::trial::{self, Trial};
use gossip_core::fact::Record;
use gossip_core::grant::Chain;
use gossip_core::id::{ContentHash, JobId, NodeId};
use gossip_core::intent::Edit;
use gossip_core::log::LogId;
use gossip_core::moment::WallTime;
use gossip_core::sign::Key;
use gossip_core::slot::Generation;
use gossip_core::spec::JobSpec;
use gossip_core::wire::{Frame, HEADER_BYTES, Header};
use starling_api::frameworks::mesos::proto::Encoding;
use starling_core::effect::Input as Heard;

/// What was once worth trying: a kind and bytes as hexadecimal digits in each line.
const CORPUS: &str = include_str!("fuzz/corpus.txt");

const JOB: JobId = JobId::new([7; JobId::LENGTH]);

/// How the quarantine names a change on which the document library panicked.
const BROKE: &str = "it breaks the document library";

/// Who reads the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A job's document.
    Change,
    /// The state, where it reads a log.
    Record,
    /// A stream between members.
    Frame,
    /// Whoever acts upon it: the bytes are the seed of an odd word.
    Core,
    /// A path inside a container.
    Path,
    /// An image's platform.
    Platform,
    /// A cron expression.
    Cron,
    /// An iptables match extension.
    Xtables,
    /// The address of an SSH host.
    SshAddress,
    /// The manifest of a release.
    Release,
    /// A dnsmasq configuration.
    Dnsmasq,
    /// A container's MAC address.
    MacAddress,
    /// A frame of a volume transfer.
    VolumeFrame,
    /// The list of the files that a checkout delivers.
    Edits,
    /// A frame between the mirrors of a replicated volume.
    MirrorFrame,
    /// A record of a mirror's write-intent log.
    MirrorIntent,
    /// The header of a volume's checkpoint.
    MirrorCheckpoint,
    /// A request of the kernel to the mirror daemon.
    FuseRequest,
    /// A JSON job request.
    JobRequest,
    /// A TOML or JSON job file.
    JobFile,
    /// A legacy submission: a complete spec with its key.
    Submission,
    /// The body of a replicated object.
    ObjectBody,
    /// A sealed value or key.
    Sealed,
    /// The value of `--secret`.
    ObjectRef,
    /// The value of `namespace set --ports`.
    Ports,
    /// A request body whose values are counted.
    ValueCount,
    /// A project's dependencies, a time, volume options or a command line.
    ProjectText,
    /// A Compose file; what follows a line of `#env` is its `.env`.
    Compose,
    /// A Kubernetes manifest.
    Manifest,
    /// A Kubernetes object in protobuf.
    Protobuf,
    /// The frames of `kubectl port-forward`.
    Spdy,
    /// A JSON patch, merge patch or strategic merge patch.
    Patch,
    /// The configuration of a server-side apply.
    Apply,
    /// A Kubernetes label selector.
    Selector,
    /// A call of a Mesos scheduler or executor.
    MesosCall,
    /// The same in protobuf.
    MesosProtobuf,
    /// A Marathon app definition.
    MarathonApp,
    /// A ZooKeeper request.
    ZooKeeper,
    /// A DNS query.
    Dns,
    /// A link probe of the overlay.
    Probe,
    /// The value of `--route`.
    Route,
}

/// Something to be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Input {
    /// By whom.
    pub kind: Kind,
    /// As it comes.
    pub bytes: Vec<u8>,
}

/// What came of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It was taken.
    Taken,
    /// It was refused, or said nothing new.
    Refused,
    /// A library panicked on it, which was held off.
    Held,
}

impl Input {
    fn to_line(&self) -> String {
        let digits: String = self.bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{} {digits}", self.kind.name())
    }

    fn of_line(line: &str) -> Option<Self> {
        let (kind, digits) = line.split_once(' ')?;
        let kinds = [
            Kind::Change,
            Kind::Record,
            Kind::Frame,
            Kind::Core,
            Kind::Path,
            Kind::Platform,
            Kind::Cron,
            Kind::Xtables,
            Kind::SshAddress,
            Kind::Release,
            Kind::Dnsmasq,
            Kind::MacAddress,
            Kind::VolumeFrame,
            Kind::Edits,
            Kind::MirrorFrame,
            Kind::MirrorIntent,
            Kind::MirrorCheckpoint,
            Kind::FuseRequest,
            Kind::JobRequest,
            Kind::JobFile,
            Kind::Submission,
            Kind::ObjectBody,
            Kind::Sealed,
            Kind::ObjectRef,
            Kind::Ports,
            Kind::ValueCount,
            Kind::ProjectText,
            Kind::Compose,
            Kind::Manifest,
            Kind::Protobuf,
            Kind::Spdy,
            Kind::Patch,
            Kind::Apply,
            Kind::Selector,
            Kind::MesosCall,
            Kind::MesosProtobuf,
            Kind::MarathonApp,
            Kind::ZooKeeper,
            Kind::Dns,
            Kind::Probe,
            Kind::Route,
        ];
        let kind = kinds.into_iter().find(|it| it.name() == kind)?;
        let pairs = (0..digits.len()).step_by(2).map(|at| digits.get(at..at + 2));
        let bytes = pairs.map(|pair| u8::from_str_radix(pair?, 16).ok()).collect::<Option<_>>()?;
        Some(Self { kind, bytes })
    }
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Change => "change",
            Self::Record => "record",
            Self::Frame => "frame",
            Self::Core => "core",
            Self::Path => "path",
            Self::Platform => "platform",
            Self::Cron => "cron",
            Self::Xtables => "xtables",
            Self::SshAddress => "ssh-address",
            Self::Release => "release",
            Self::Dnsmasq => "dnsmasq",
            Self::MacAddress => "mac-address",
            Self::VolumeFrame => "volume-frame",
            Self::Edits => "edits",
            Self::MirrorFrame => "mirror-frame",
            Self::MirrorIntent => "mirror-intent",
            Self::MirrorCheckpoint => "mirror-checkpoint",
            Self::FuseRequest => "fuse-request",
            Self::JobRequest => "job-request",
            Self::JobFile => "job-file",
            Self::Submission => "submission",
            Self::ObjectBody => "object-body",
            Self::Sealed => "sealed",
            Self::ObjectRef => "object-ref",
            Self::Ports => "ports",
            Self::ValueCount => "value-count",
            Self::ProjectText => "project-text",
            Self::Compose => "compose",
            Self::Manifest => "manifest",
            Self::Protobuf => "protobuf",
            Self::Spdy => "spdy",
            Self::Patch => "patch",
            Self::Apply => "apply",
            Self::Selector => "selector",
            Self::MesosCall => "mesos-call",
            Self::MesosProtobuf => "mesos-protobuf",
            Self::MarathonApp => "marathon-app",
            Self::ZooKeeper => "zookeeper",
            Self::Dns => "dns",
            Self::Probe => "probe",
            Self::Route => "route",
        }
    }
}

/// All that is known to be worth trying.
pub fn corpus() -> Vec<Input> {
    CORPUS.lines().filter_map(Input::of_line).collect()
}

fn log(number: u8) -> LogId {
    LogId { node: NodeId::new([number; NodeId::LENGTH]), start: 1, nonce: 1 }
}

fn submit(counter: u64) -> Edit {
    let generation = Generation { counter, spec: ContentHash::of(&counter.to_be_bytes()) };
    Edit::Submit { generation, over: Vec::new(), at: WallTime(100 + counter) }
}

/// Has the bytes read; an error says what must not happen.
pub fn attempt(input: &Input) -> Result<Fate, String> {
    let bytes = input.bytes.as_slice();
    let read = || match input.kind {
        Kind::Change => change(bytes),
        Kind::Record => record(bytes),
        Kind::Frame => frame(bytes),
        Kind::Core => core(bytes),
        Kind::Path => parsers::path(&String::from_utf8_lossy(bytes)),
        Kind::Platform => parsers::platform(&String::from_utf8_lossy(bytes)),
        Kind::Cron => parsers::cron(&String::from_utf8_lossy(bytes)),
        Kind::Xtables => parsers::xtables(bytes),
        Kind::VolumeFrame => parsers::frame(bytes, runtime::volume::reencode_frame),
        Kind::Edits => parsers::frame(bytes, runtime::volume::edits::reencode_list),
        Kind::MirrorFrame => parsers::frame(bytes, mirror::reencode_frame),
        Kind::MirrorIntent => parsers::frame(bytes, mirror::reencode_intent),
        Kind::MirrorCheckpoint => parsers::frame(bytes, mirror::reencode_checkpoint),
        Kind::FuseRequest => parsers::frame(bytes, mirror::check_fuse_request),
        Kind::SshAddress => parsers::remote::ssh_address(&String::from_utf8_lossy(bytes)),
        Kind::Release => parsers::remote::manifest(bytes),
        Kind::MacAddress => parsers::mac_address(&String::from_utf8_lossy(bytes)),
        Kind::Dnsmasq => parsers::dnsmasq(&String::from_utf8_lossy(bytes)),
        Kind::JobRequest => parsers::jobs::request(bytes),
        Kind::JobFile => parsers::jobs::job_file(&String::from_utf8_lossy(bytes)),
        Kind::Submission => parsers::jobs::submission(bytes),
        Kind::ObjectBody => parsers::objects::body(bytes),
        Kind::Sealed => parsers::objects::sealed(bytes),
        Kind::ObjectRef => parsers::objects::reference(&String::from_utf8_lossy(bytes)),
        Kind::Ports => parsers::access::ports(&String::from_utf8_lossy(bytes)),
        Kind::ValueCount => parsers::access::value_count(bytes),
        Kind::ProjectText => parsers::projects::text(&String::from_utf8_lossy(bytes)),
        Kind::Compose => parsers::clients::compose(&String::from_utf8_lossy(bytes)),
        Kind::Manifest => parsers::clients::manifest(&String::from_utf8_lossy(bytes)),
        Kind::Protobuf => parsers::clients::protobuf(bytes),
        Kind::Spdy => parsers::clients::spdy(bytes),
        Kind::Patch => parsers::clients::patch(bytes),
        Kind::Apply => parsers::clients::apply(bytes),
        Kind::Selector => parsers::clients::selector(&String::from_utf8_lossy(bytes)),
        Kind::MesosCall => parsers::clients::mesos_call(Encoding::Json, bytes),
        Kind::MesosProtobuf => parsers::clients::mesos_call(Encoding::Protobuf, bytes),
        Kind::MarathonApp => parsers::clients::marathon_app(&String::from_utf8_lossy(bytes)),
        Kind::ZooKeeper => parsers::clients::zookeeper(bytes),
        Kind::Dns => parsers::network::dns(bytes),
        Kind::Probe => parsers::network::probe(bytes),
        Kind::Route => parsers::network::route(&String::from_utf8_lossy(bytes)),
    };
    catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|_panic| Err("it panics".to_owned()))
}

/// On a document that two have edited already.
fn change(bytes: &[u8]) -> Result<Fate, String> {
    let mut trial = Trial::new(JOB)?;
    for (writer, edit) in [(1, submit(1)), (2, submit(2))] {
        let honest = trial.edit(&log(writer), &edit).ok_or("an edit changes nothing")?;
        trial.offer(&log(writer), &honest)?;
    }
    let fate = match trial.offer(&log(3), bytes) {
        Ok(true) => Fate::Taken,
        Ok(false) => Fate::Refused,
        Err(reason) if reason == BROKE => Fate::Held,
        Err(_) => Fate::Refused,
    };
    match trial.flaw(&log(4), &submit(9)) {
        None => Ok(fate),
        Some(flaw) => Err(flaw),
    }
}

fn record(bytes: &[u8]) -> Result<Fate, String> {
    let Ok(Some(record)) = Record::decode(bytes) else { return Ok(Fate::Refused) };
    // In the place of the one of its kind, in a log with a checkpoint.
    let replaced = |honest: Record| match discriminant(&honest) == discriminant(&record) {
        true => Some(bytes.to_vec()),
        false => honest.encode().ok(),
    };
    trial::log(
        &Key::from_seed([1; 32]),
        breed::whole_log().into_iter().filter_map(replaced).collect(),
    )?;
    if let Record::Spec(blob) = &record
        && let Ok(spec) = JobSpec::from_blob(blob)
    {
        let _may_be_too_large = spec.to_blob();
    }
    let again = record.encode().map_err(|error| format!("it cannot be written again: {error}"))?;
    let is_same = Record::decode(&again).is_ok_and(|read| read.as_ref() == Some(&record));
    if !is_same {
        return Err("written again it is another".to_owned());
    }
    if let Some(update) = mind::meaning(record) {
        mind::hears(Heard::Updates(vec![(log(3), update)]))?;
    }
    Ok(Fate::Taken)
}

fn frame(bytes: &[u8]) -> Result<Fate, String> {
    let Some((header, payload)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
        return Ok(Fate::Refused);
    };
    let Ok(header) = Header::read(*header) else { return Ok(Fate::Refused) };
    let Ok(Some(frame)) = Frame::decode(header, payload) else { return Ok(Fate::Refused) };
    frame.encode().map_err(|error| format!("not written again: {error}"))?;
    match frame {
        Frame::Market(message) => mind::hears(Heard::Market { from: log(3).node, message })?,
        Frame::Advert(advert) => mind::hears(Heard::Advert(advert.into()))?,
        Frame::Bulletins(_, all) => {
            let (cluster, _) = Chain::found(&Key::from_seed([1; 32]), 1);
            if all.iter().any(|sealed| sealed.open(&cluster).is_none()) {
                return Ok(Fate::Refused);
            }
        }
        _ => {}
    }
    Ok(Fate::Taken)
}

fn core(seed: &[u8]) -> Result<Fate, String> {
    let seed = seed.iter().fold(0, |seed: u64, byte| (seed << 8) ^ u64::from(*byte));
    let Some(word) = odd::word(seed) else { return Ok(Fate::Refused) };
    mind::hears(word).map(|()| Fate::Taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_found_once_is_held_off_for_good() {
        let hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(|_| {}));
        let all = corpus();
        let fates: Vec<_> = all.iter().map(|input| (input.to_line(), attempt(input))).collect();
        std::panic::set_hook(hook);
        assert_eq!(all.len(), CORPUS.lines().count(), "a line cannot be read");
        for (line, fate) in &fates {
            assert!(fate.is_ok(), "{line}: {fate:?}");
        }
        let held = fates.iter().filter(|(_, fate)| *fate == Ok(Fate::Held)).count();
        assert!(held > 3, "{fates:?}");
    }
}
