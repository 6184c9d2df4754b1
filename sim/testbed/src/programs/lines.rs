//! Assembles the lines that a program prints, which may take several writes each.

/// A message quotes at most this much of a line.
const QUOTED_BYTES_MAX: usize = 300;
/// Labels are only found in this much of an incomplete line.
const KEPT_BYTES_MAX: usize = 1 << 16;

#[derive(Default)]
pub(super) struct Lines {
    /// The incomplete line of standard output, and that of standard error.
    partial: [Vec<u8>; 2],
    /// The start of the last line that is not blank.
    pub last: String,
}

impl Lines {
    /// Calls `visit` with each line that has grown, and with its earlier part.
    pub fn add(&mut self, stream: i32, bytes: &[u8], mut visit: impl FnMut(&str, &str)) {
        let line = &mut self.partial[usize::from(stream == 2)];
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            let before = line.len();
            line.extend(part);
            let text = String::from_utf8_lossy(line);
            if !text.trim().is_empty() {
                visit(text.trim(), String::from_utf8_lossy(&line[..before]).trim());
                self.last =
                    String::from_utf8_lossy(&line[..line.len().min(QUOTED_BYTES_MAX)]).trim().to_owned();
            }
            if part.ends_with(b"\n") || line.len() > KEPT_BYTES_MAX {
                line.clear();
            }
        }
    }
}
