//! Lets go of what a long-lived process needed only to start.
//!
//! The kernel maps a program in pieces of 64 KiB or more, so parsing flags, replaying a journal and
//! a first handshake leave most of it mapped; and it spares mapped pages when memory runs short.
//! Must never touch a mapping of which anything is not in its file.

use std::ops::Range;

/// Unmaps this process's code and constants, and gives free heap back. What is still needed comes
/// back from the page cache as it is touched, at some microseconds a piece.
pub fn give_start_back() {
    super::trim_heaps();
    let all = std::fs::read_to_string("/proc/self/smaps").unwrap_or_default();
    for range in as_in_their_files(&all) {
        let start = std::ptr::without_provenance_mut(range.start);
        // SAFETY: the range is a mapping of a file that cannot be written and has no page of its
        // own, so whatever is read there next is what was there. Nothing in this program unmaps
        // such a one.
        unsafe { libc::madvise(start, range.len(), libc::MADV_DONTNEED) };
    }
}

/// The private mappings in the text of `smaps` that are of a file, and were never written.
fn as_in_their_files(smaps: &str) -> impl Iterator<Item = Range<usize>> {
    let mut last = None;
    smaps.lines().filter_map(move |line| {
        let words: Vec<_> = line.split_whitespace().collect();
        match words[..] {
            [range, "r--p" | "r-xp", _, _, _, path, ..] if path.starts_with('/') => {
                let address = |text| usize::from_str_radix(text, 16).ok();
                last = range.split_once('-').and_then(|(a, b)| Some(address(a)?..address(b)?));
            }
            ["Anonymous:" | "Swap:", kib, "kB"] if kib != "0" => last = None,
            // The last line of each.
            ["VmFlags:", ..] => return last.take(),
            _ => {}
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_relocated_or_is_in_no_file_stays() {
        let one = |head: &str, own: u32, swapped: u32| {
            format!("{head}\nRss: 8 kB\nAnonymous: {own} kB\nSwap: {swapped} kB\nVmFlags: rd\n")
        };
        let smaps = [
            one("1000-3000 r-xp 0 fe:00 7 /usr/bin/starling (deleted)", 0, 0),
            one("3000-4000 r--p 0 fe:00 7 /usr/bin/starling", 4, 0),
            one("4000-5000 r--p 0 fe:00 7 /usr/bin/starling", 0, 4),
            one("5000-6000 rw-p 0 fe:00 7 /usr/bin/starling", 0, 0),
            one("6000-7000 r-xp 0 00:00 0", 0, 0),
            one("7000-8000 r-xp 0 00:00 0 [vdso]", 0, 0),
            one("8000-a000 r--p 0 fe:00 8 /lib/libc.so.6", 0, 0),
        ];
        let found: Vec<_> = as_in_their_files(&smaps.concat()).collect();
        assert_eq!(found, [0x1000..0x3000, 0x8000..0xa000]);
    }
}
