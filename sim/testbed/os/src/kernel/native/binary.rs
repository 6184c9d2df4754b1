//! The functions of an executable or a library: where they are, which of them are the program's own, and their names.

use std::cell::OnceCell;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use object::{Object, ObjectSection};

use super::elf::{Elf, Rule};
use super::golang::{self, Table};
use super::mirror::{CONSTANT, Mapping, Mirror};
use super::{instructions, source};

/// The libraries whose races are rarely the ones that a test looks for.
const COMMON_LIBRARIES: [&str; 9] =
    ["libc", "libm", "libpthread", "libgcc_s", "libstdc++", "libssl", "libcrypto", "libz", "libjemalloc"];
/// The templates of C++ and Rust that are compiled into a program.
const STANDARD_NAMESPACES: [&str; 4] = ["std::", "__gnu_cxx::", "core::", "alloc::"];
/// The packages of Go's runtime. Only its maps have races that a program can cause.
const GO_RUNTIME: [&str; 5] = ["runtime", "internal", "syscall", "type", "go"];
const GO_MAPS: [&str; 2] = ["runtime.map", "internal/runtime/maps."];
const GO_LIBRARY: &str = "archive bufio bytes cmp compress container context crypto database encoding errors flag fmt hash html io iter log \
                          maps math mime net os path reflect regexp slices sort strconv strings sync text time unicode unique vendor";
/// The common code gets this many times fewer breakpoints.
const COMMON_DIVISOR: u64 = 8;
/// Go aligns its functions to this many bytes, and pads them with `int3`.
const GO_ALIGNMENT: usize = 32;

/// What an instruction means for a race.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "programs"), allow(dead_code, reason = "no instruction is decoded"))]
pub(crate) enum Sort {
    Atomic,
    /// It calls a function, or uses memory other than the stack.
    Access,
    Return,
    Other,
}

/// The name of a function, and its file and line.
pub(crate) type Frame = (Option<String>, Option<(String, u32)>);

pub(crate) struct Binary {
    /// It stays mapped for the rest of the run.
    elf: &'static Elf,
    name: String,
    /// A hash of the name.
    pub id: u32,
    go: Option<Table<'static>>,
    /// The entries of the program's own functions, and of the common ones.
    functions: OnceCell<[Vec<u64>; 2]>,
    source: OnceCell<source::Source>,
}

/// Copies a file of the simulated disk, which may change while the copy is in use.
fn copy_mirror(process: i32, inode: usize) -> Option<Elf> {
    let descriptors = std::fs::read_dir("/proc/self/fd").ok()?.flatten().map(|it| it.path());
    let mut paths = [PathBuf::from(format!("/proc/{process}/exe"))].into_iter().chain(descriptors);
    let is_mirror =
        |path: &PathBuf| path.read_link().is_ok_and(|it| it.to_string_lossy().starts_with("/memfd:"));
    let path =
        paths.find(|path| is_mirror(path) && path.metadata().is_ok_and(|it| it.ino() == inode as u64))?;
    let copy = Mirror::new(CONSTANT)?;
    let target = format!("/proc/self/fd/{}", copy.descriptor());
    std::io::copy(&mut File::open(path).ok()?, &mut File::create(&target).ok()?).ok()?;
    Elf::open(Path::new(&target))
}

/// Finds Go's table. An external linker may merge its section into another one, and put C code before the first function.
fn find_go(elf: &Elf) -> Option<Table<'_>> {
    let file = elf.parsed()?;
    file.section_by_name(".go.buildinfo")?;
    let section = [".gopclntab", ".data.rel.ro.gopclntab", ".data.rel.ro"]
        .iter()
        .find_map(|it| file.section_by_name(it))?;
    let place =
        section.data().ok()?.chunks(8).position(|word| golang::HEADERS.iter().any(|it| it == word))?;
    let offset = section.file_range()?.0 as usize + 8 * place;
    let (table, text) =
        (Table { bytes: &elf.bytes()[offset..], text: 0 }, file.section_by_name(".text")?.address());
    let follows_padding = |text: u64, number: usize| {
        let entry =
            Table { text, ..table }.addresses(number).and_then(|it| elf.bytes_from(it.start.checked_sub(1)?));
        matches!(entry, Some([0xcc, first, ..]) if *first != 0xcc)
    };
    let fits =
        |text: &u64| (1..=40).filter(|it| follows_padding(*text, it * table.count() / 41)).count() >= 30;
    let guesses = (text.next_multiple_of(GO_ALIGNMENT as u64)..).step_by(GO_ALIGNMENT).take(4_096);
    table.stated_text().into_iter().chain(guesses).find(fits).map(|text| Table { text, ..table })
}

impl Binary {
    /// `path` is the one that the program knows.
    pub fn open(process: i32, mapping: &Mapping, path: &str) -> Option<Self> {
        let elf = match mapping.path.starts_with("/memfd:") {
            true => copy_mirror(process, mapping.file.1)?,
            false => Elf::open(Path::new(&mapping.path))?,
        };
        let name = if path.starts_with("/memfd:") { "a file in /data" } else { path.rsplit('/').next()? };
        // Files of the simulated disk may share a name, so their sizes tell them apart.
        let size = if mapping.path.starts_with("/memfd:") { elf.bytes().len() as u32 } else { 0 };
        let id = name.bytes().fold(size, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        let elf = &*Box::leak(Box::new(elf));
        let (go, (functions, source)) = (find_go(elf), Default::default());
        Some(Self { elf, name: name.to_owned(), id, go, functions, source })
    }

    /// The address at which a mapping of these offsets begins. Its first page may also hold the end of another segment.
    pub fn address_of(&self, offsets: Range<usize>) -> Option<u64> {
        let code = self.elf.code().into_iter().find(|it| it.start < offsets.end && offsets.start < it.end)?;
        let first = code.start.max(offsets.start);
        self.elf.address_of(first as u64)?.checked_sub((first - offsets.start) as u64)
    }

    pub fn bytes_from(&self, address: u64) -> Option<&[u8]> {
        self.elf.bytes_from(address)
    }

    fn list_functions(&self) -> [Vec<u64>; 2] {
        let (mut lists, stem) =
            ([Vec::new(), Vec::new()], self.name.split(['.', '-']).next().unwrap_or_default());
        if stem != "ld" {
            lists[usize::from(COMMON_LIBRARIES.contains(&stem))] = self.elf.function_starts();
        }
        let library: Vec<&str> = GO_LIBRARY.split(' ').collect();
        for (table, number) in
            self.go.into_iter().flat_map(|it| (0..it.count()).map(move |number| (it, number)))
        {
            // The functions in assembly language have no package, and a domain such as `go.etcd.io` is not one.
            let Some((name, addresses)) = table.name(number).zip(table.addresses(number)) else { continue };
            let path = name.split('[').next().unwrap_or(name);
            let Some((root, _)) = path.split_once('/').or_else(|| path.split_once(['.', ':'])) else {
                continue;
            };
            if !GO_RUNTIME.contains(&root) || GO_MAPS.iter().any(|it| name.starts_with(it)) {
                lists[usize::from(library.contains(&root))].push(addresses.start);
            }
        }
        lists.iter_mut().for_each(|list| list.sort_unstable());
        lists
    }

    /// Chooses about `most` of the program's own functions and fewer common ones. Returns their entries, and which are its own.
    pub fn sample(&self, most: u64, below: &mut dyn FnMut(u64) -> u64) -> Vec<(u64, bool)> {
        let [own, common] = self.functions.get_or_init(|| self.list_functions());
        let mut sample = Vec::new();
        for (entries, most, is_own) in [(own, most, true), (common, most / COMMON_DIVISOR, false)] {
            for part in entries.chunks((entries.len() as u64).div_ceil(most.max(1)).max(1) as usize) {
                sample.push((part[below(part.len() as u64) as usize], is_own));
            }
        }
        sample
    }

    fn function_range(&self, address: u64) -> Option<Range<u64>> {
        self.go.and_then(|it| it.addresses(it.find(address)?)).or_else(|| self.elf.function_range(address))
    }

    fn is_own(&self, address: u64) -> bool {
        let [own, _] = self.functions.get_or_init(|| self.list_functions());
        let is_runtime = self
            .go
            .and_then(|it| it.name(it.find(address)?))
            .is_some_and(|name| GO_MAPS.iter().any(|it| name.starts_with(it)));
        !is_runtime && self.function_range(address).is_some_and(|it| own.binary_search(&it.start).is_ok())
    }

    /// The instructions of the function that contains an address.
    pub fn instructions(&self, address: u64) -> Vec<(u64, Sort)> {
        let code = |it: Range<u64>| {
            Some((self.bytes_from(it.start)?.get(..it.end.checked_sub(it.start)? as usize)?, it.start))
        };
        self.function_range(address)
            .and_then(code)
            .map(|(code, start)| instructions::of_function(code, start))
            .unwrap_or_default()
    }

    pub fn rule(&self, address: u64) -> Option<Rule> {
        let rule = |depth: i64| Rule {
            end: (false, depth.wrapping_add(8)),
            saved_pointer: None,
            is_outermost: false,
        };
        self.go.and_then(|it| it.stack_depth(address)).map(rule).or_else(|| self.elf.rule(address))
    }

    fn source(&self) -> &source::Source {
        self.source.get_or_init(|| source::Source::new(self.elf))
    }

    pub fn function(&self, address: u64) -> Option<String> {
        let in_go = self.go.and_then(|it| it.name(it.find(address)?));
        in_go.map(str::to_owned).or_else(|| self.source().function(address))
    }

    /// The line of a Go function itself. For code that was inlined into it, that is the last one before the address.
    fn go_line(&self, address: u64) -> Option<(String, u32)> {
        let (table, start) = (self.go?, self.function_range(address)?.start);
        let (own, _) = table.line(start)?;
        let (_, line) = (start..=address).rev().filter_map(|it| table.line(it)).find(|it| it.0 == own)?;
        Some((own.to_owned(), line as u32))
    }

    /// Names the function at an address with its source line, after those that were inlined there. Tells for each whether it is the
    /// program's own.
    pub fn describe(&self, address: u64) -> Vec<(String, bool)> {
        let mut frames =
            self.go_line(address).map_or_else(|| self.source().frames(address), |it| vec![(None, Some(it))]);
        frames.resize(frames.len().max(1), (None, None));
        let describe = |(name, line): Frame| {
            let name = name
                .or_else(|| self.function(address))
                .unwrap_or_else(|| format!("{}+{address:#x}", self.name));
            let is_standard = match &line {
                Some((file, _)) => file.contains("/include/c++/") || file.starts_with("/rustc/"),
                None => STANDARD_NAMESPACES.iter().any(|it| name.contains(it)),
            };
            let place =
                line.map(|(file, line)| format!(" ({}:{line})", file.rsplit('/').next().unwrap_or(&file)));
            (name + &place.unwrap_or_default(), !is_standard && self.is_own(address))
        };
        frames.into_iter().map(describe).collect()
    }
}
