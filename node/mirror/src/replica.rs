//! Applies one stream of the primary to this node's copy.

use std::io::{self, Write as _};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gossip_core::id::NodeId;

use crate::channel::{Channel, Input, Output};
use crate::frames::{Frame, Greeting, Kind, Welcome, invalid, write_value};
use crate::image::{HASH_BYTES, Writer};
use crate::link::ALIVE_EVERY;
use crate::volume::Volume;
use crate::{Term, locked};

const SILENT_FOR: Duration = Duration::from_secs(60);
/// Bounds the time that the next flush takes.
const UNSYNCED_BYTES_MAX: usize = 32 << 20;

pub(crate) fn serve(
    volume: io::Result<Arc<Volume>>,
    primary: (NodeId, Term),
    size: u64,
    greeting: Greeting,
    channel: Channel,
) -> io::Result<()> {
    let Channel { socket, input, mut output } = channel;
    let ((writer, welcome), volume) =
        match volume.and_then(|volume| Ok((volume.admit(primary, size, greeting)?, volume))) {
            Ok(admitted) => admitted,
            Err(error) => return write_value(&mut output, &Err::<Welcome, _>(error.to_string())),
        };
    write_value(&mut output, &Ok::<_, String>(welcome))?;
    socket.0.set_read_timeout(Some(SILENT_FOR))?;
    let session = Session { volume: &volume, primary, writer, output: output.into() };
    std::thread::scope(|scope| {
        // A slow disk must not look like a dead host.
        scope.spawn(|| {
            while session.reply(Kind::Alive, 0).is_ok() {
                std::thread::sleep(ALIVE_EVERY);
            }
        });
        session.run(input).inspect_err(|_| socket.close())
    })
}

struct Session<'a> {
    volume: &'a Volume,
    primary: (NodeId, Term),
    writer: Writer,
    output: Mutex<Output>,
}

impl Session<'_> {
    fn reply(&self, kind: Kind, number: u64) -> io::Result<()> {
        let mut output = locked(&self.output);
        Frame::new(kind, number).write(&mut *output).and_then(|()| output.flush())
    }

    fn run(&self, mut input: Input) -> io::Result<()> {
        let (volume, image) = (self.volume, &self.writer.image);
        let (mut buffer, mut is_complete, mut unsynced) = (Vec::new(), false, 0);
        loop {
            let Frame { kind, number, bytes } = Frame::read(&mut input, &mut buffer)?;
            volume.check_primary(self.primary)?;
            self.writer.check()?;
            match kind {
                Kind::Write => {
                    volume.check(self.writer.write(number, bytes))?;
                    volume.note_write();
                    unsynced += bytes.len();
                    if unsynced > UNSYNCED_BYTES_MAX {
                        unsynced = volume.check(image.sync()).map(|()| 0)?;
                    }
                }
                Kind::Flush if is_complete => {
                    unsynced = volume.check(image.sync()).map(|()| 0)?;
                    self.reply(kind, number)?;
                }
                Kind::Compare if is_complete => self.verify(number, bytes)?,
                Kind::Compare => {
                    self.reply(kind, differences(&volume.check(image.hashes(number))?, bytes))?
                }
                Kind::Commit => {
                    is_complete = volume.check(self.writer.commit()).map(|()| true)?;
                    volume.check(volume.save_checkpoint(&self.writer, number))?;
                    self.reply(kind, number)?;
                }
                Kind::Seal if is_complete && volume.is_in_sync()? => {
                    volume.check(self.writer.set_seal(number))?
                }
                Kind::Grow if number > image.size() => image.allocate(number)?,
                Kind::Alive | Kind::Flush | Kind::Seal | Kind::Grow => {}
            }
        }
    }

    /// Either copy may be the damaged one, so this one is kept as it is.
    fn verify(&self, region: u64, expected: &[u8]) -> io::Result<()> {
        self.writer.image.evict(region);
        if self.volume.check(self.writer.image.hashes(region))? == expected {
            return self.reply(Kind::Compare, 0);
        }
        // A newer stream may have changed the image.
        self.writer.check()?;
        tracing::error!(
            volume = self.volume.name(),
            region,
            "this copy differs from the primary's"
        );
        self.volume.input(mirror_core::Input::Mismatch)?;
        Err(invalid("the copies differ"))
    }
}

/// A bit for each block whose hashes differ.
fn differences(own: &[u8], other: &[u8]) -> u64 {
    if own == other {
        return 0;
    }
    let hash = |all: &[u8], block: usize| {
        all.as_chunks::<HASH_BYTES>().0.get(block).copied().unwrap_or_default()
    };
    (0..64)
        .filter(|block| hash(own, *block) != hash(other, *block))
        .fold(0, |bits, block| bits | 1 << block)
}
