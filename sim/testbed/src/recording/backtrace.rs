//! Shortens a backtrace for the message of a violation.

/// The number of functions that a message lists.
const FRAMES_MAX: usize = 5;
/// The functions of `eraft-testbed-os` that call the tested code. All others are called by it.
const OUTER: [&str; 2] = ["serve", "before_first_wait"];

/// A function, and its `file:line:column` if the binary has debug information.
struct Frame<'a> {
    function: &'a str,
    place: &'a str,
}

impl Frame<'_> {
    fn is_simulator(&self) -> bool {
        self.function.starts_with("eraft_testbed_os::")
            || ["testbed/os/src/", "/eraft-testbed-os-"]
                .iter()
                .any(|directory| self.place.contains(directory))
    }

    fn is_outer(&self) -> bool {
        let path = self.function.split('<').next().unwrap_or_default();
        self.is_simulator() && path.split("::").any(|name| OUTER.contains(&name))
    }

    fn is_noise(&self) -> bool {
        // One allocation can have more frames than a message lists.
        let path = self.function.trim_start_matches('<');
        matches!(self.function, "<unknown>" | "syscall")
            || ["core::", "alloc::", "__rustc::", "libc.so.6+"].iter().any(|start| path.starts_with(start))
            || path.contains(" as alloc::")
            || ["/library/core/", "/library/alloc/"].iter().any(|directory| self.place.contains(directory))
    }

    /// With only line tables, a function has no module path, so its file is added.
    fn describe(&self) -> String {
        let name = self.function.split('<').next().unwrap_or_default();
        match self.place.rsplit('/').next().filter(|file| !file.is_empty()) {
            Some(file) if !name.is_empty() && !name.contains("::") => format!("{name} ({file})"),
            _ => self.function.to_owned(),
        }
    }
}

/// Lists the innermost functions that belong to the tested code.
pub(crate) fn callers(backtrace: &str) -> String {
    let mut frames: Vec<Frame<'_>> = Vec::new();
    for line in backtrace.lines().map(str::trim) {
        match (line.strip_prefix("at "), frames.last_mut()) {
            (Some(place), Some(frame)) => frame.place = place,
            _ => frames.extend(line.split_once(": ").map(|(_, function)| Frame { function, place: "" })),
        }
    }
    let frames: Vec<_> = frames.iter().take_while(|it| !it.is_outer()).filter(|it| !it.is_noise()).collect();
    let first = frames.iter().rposition(|it| it.is_simulator()).map_or(0, |place| place + 1);
    let callers: Vec<String> = frames[first..].iter().take(FRAMES_MAX).map(|it| it.describe()).collect();
    format!("{}; `replay` prints the whole backtrace", callers.join(" < "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_skips_the_frames_of_an_allocation() {
        let backtrace = "0: libc.so.6+0x974e3\n1: __libc_calloc\n2: __rustc::__rdl_alloc_zeroed\n\
            3: <alloc::raw_vec::RawVecInner>::try_allocate_in\n4: <u8 as alloc::vec::SpecFromElem>::from_elem\n\
            5: alloc::vec::from_elem\n6: app::spin";
        assert!(callers(backtrace).starts_with("__libc_calloc < app::spin;"), "{}", callers(backtrace));
    }

    #[test]
    fn callers_skips_the_simulator_also_with_only_line_tables() {
        let backtrace = "0: simulate\n at ./sim/testbed/os/src/kernel/entry.rs:1:2\n1: <unknown>\n\
            2: open<u8>\n at ./src/store.rs:7:9\n3: app::main\n\
            4: before_first_wait<()>\n at ./sim/testbed/os/src/kernel/mod.rs:3:4\n5: app::outer";
        assert!(callers(backtrace).starts_with("open (store.rs:7:9) < app::main;"), "{}", callers(backtrace));
    }
}
