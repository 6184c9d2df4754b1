//! The list of all warnings. `docs/testbed/WARNINGS.md` is generated from it.

use super::Level::{self, Deny, Note, Undecided, Warn};
use Scope::{EveryRun, Run};
use Strictness::{FailOnWarnings, Lenient, Strict};

/// The runs that must have a warning before a campaign reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    Run,
    /// Faults can cause the warning in some runs of a good test.
    EveryRun,
}

/// The options that deny a warning whose level the test has not set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Strictness {
    Lenient,
    FailOnWarnings,
    /// Both `fail_on_warnings` and `--fail-unreached`.
    Strict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    pub name: &'static str,
    /// The default level. Whatever may be a bug, or was not checked, is at least [`Level::Undecided`].
    pub severity: Level,
    pub scope: Scope,
    pub strictness: Strictness,
    pub help: &'static str,
}

macro_rules! catalogue {
    ($($id:ident = $name:literal, $severity:ident, $scope:ident, $strictness:ident, $help:literal;)*) => {
        /// The ID of a warning. A test names it to allow or deny the warning, so a released name never changes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Id {
            $($id,)*
            /// A stored warning that has no ID.
            Unlisted(&'static Entry),
        }

        impl Id {
            pub const ALL: &[Self] = &[$(Self::$id),*];

            pub fn entry(self) -> Entry {
                let (name, severity, scope, strictness, help) = match self {
                    $(Self::$id => ($name, $severity, $scope, $strictness, $help),)*
                    Self::Unlisted(entry) => return *entry,
                };
                Entry { name, severity, scope, strictness, help }
            }
        }
    };
}

catalogue! {
    NothingToCheck = "nothing-to-check", Warn, EveryRun, Lenient,
        "A test of images has no workload, check, client or property. Add one, so that it can find lost data.";
    NoTraffic = "no-traffic", Undecided, EveryRun, Lenient,
        "The workloads have run, but the hosts have never talked to each other. Check the host names and ports.";
    Unreached = "unreached", Undecided, Run, Lenient,
        "A command has succeeded in no run, or no run has reached an `always` property. Run more seeds, or change the workloads or `faults` so that runs get there.";
    NoSuccess = "no-success", Undecided, Run, Strict,
        "No operation of one kind has succeeded in the whole campaign, or nothing has succeeded after the faults of a run. `replay` shows the errors of the clients.";
    IdleInjection = "idle-injection", Undecided, EveryRun, Strict,
        "A fault that the test scripts or names has never taken full effect. Change its hosts or its time, or remove it.";
    UntestedOperations = "untested-operations", Undecided, Run, Strict,
        "The workload of a test with `crash_points` has file operations after which no seed crashes. Raise `crash_points` or `fault_phase`.";
    Unproved = "unproved", Undecided, Run, Lenient,
        "The checker has neither found an anomaly in the transactions nor proved their model. Use the model `list-append`, which is easier to prove.";
    TooManyProperties = "too-many-properties", Undecided, Run, Lenient,
        "The campaign lists only some of the properties. Move values from their names to their details.";
    SetupIncomplete = "setup-incomplete", Undecided, Run, Lenient,
        "The templates have waited in vain for an SDK's `setup_complete`. Call it, or set `await_setup_complete`.";
    SdkMessage = "sdk-message", Undecided, Run, FailOnWarnings,
        "An SDK has reported a problem, or a statement has an unknown key. Correct the statement.";

    GaveUp = "gave-up", Note, Run, Lenient,
        "A command has given up during a fault, in the way that the test declares.";
    OutageError = "outage-error", Undecided, Run, Lenient,
        "A command has failed during a long outage, a disk error or a shutdown, and the test does not say whether it has given up. Let it exit with status 75 when it does, or set `gives_up`, and set `in_flight`.";
    UnknownOutcome = "unknown-outcome", Undecided, Run, Lenient,
        "A check or a workload has failed after another workload had given up. Set `in_flight`.";
    StaysDown = "stays-down", Undecided, Run, Lenient,
        "A program without a restart policy has exited during a long outage. Let it keep trying, or give it `restart`.";
    ChildCrash = "child-crash", Deny, Run, Lenient,
        "A child process or a background process has crashed, for example with `SIGSEGV`. Find the cause with `run`.";
    DaemonExit = "daemon-exit", Undecided, Run, Strict,
        "A background process has exited with an error. Make it the `command` of a host, or let its parent wait for it.";
    ShutdownCrash = "shutdown-crash", Deny, Run, Lenient,
        "A program has crashed after `SIGTERM`. Find the cause with `run`.";
    ExcusedCrash = "excused-crash", Deny, Run, Lenient,
        "A program has crashed where an exit with an error would have been excused. Find the cause with `run`.";
    ExcusedExit = "excused-exit", Note, Run, Strict,
        "A program or a command has exited with an error after an injected disk error or `SIGTERM`. Most programs should.";
    LateWorkload = "late-workload", Deny, Run, Lenient,
        "A workload had not finished when the `eventually_` command was due. Look for a hang, or raise `command_timeout`.";
    Restarted = "restarted", Note, Run, Lenient,
        "A program has exited with an error, and has been started again as its restart policy or its `depends_on` asks.";
    PeriodicExit = "periodic-exit", Undecided, Run, Lenient,
        "A program keeps exiting with an error after long runs, although the checks pass. If it is recycled on purpose, let it exit with status 0.";
    RestartLoop = "restart-loop", Deny, Run, Lenient,
        "A program keeps exiting after the faults. This fails the run at any level; its output in `run` has the cause.";
    BackgroundServer = "background-server", Undecided, Run, Lenient,
        "A service has exited with status 0 like a server that daemonizes. Keep the server in the foreground.";
    NoHealthCheck = "no-health-check", Warn, EveryRun, Strict,
        "A host waits until one without a health check is healthy. Add `healthcheck` to that one.";
    SlowStart = "slow-start", Warn, Run, Lenient,
        "A service has started more slowly than its health check allows in Docker. Raise its `start_period`.";

    DiskFull = "disk-full", Undecided, Run, FailOnWarnings,
        "A disk has reached its size without a fault. Look for a leak, or raise `disk_size`.";
    AddressSpace = "address-space", Warn, Run, Lenient,
        "A run has failed under a limit on the address space. Remove the limit with `ulimit -v unlimited`.";
    UnknownCall = "unknown-call", Warn, Run, Lenient,
        "Under `--continue-on-unknown`, a system call that is not simulated has returned an error. Check that the program tolerates it.";
    AbsentFeature = "absent-feature", Note, Run, Lenient,
        "A program has asked for a feature that real kernels may lack too, and has got the usual error.";
    MissingFile = "missing-file", Warn, Run, Lenient,
        "A program has missed a file of yours. Copy or mount it if the test needs it.";
    OptionalFile = "optional-file", Note, Run, Lenient,
        "A program has missed a real file that most programs only probe for, such as settings in `/etc` or your home directory.";
    OtherProgram = "other-program", Warn, Run, Lenient,
        "The commands do not get the program that your shell runs under the same name. Mount it, or put its directory into `PATH`.";

    IgnoredKey = "ignored-key", Note, Run, Lenient,
        "A Compose file has keys that do not affect the simulation, such as `ports`.";
    InactiveService = "inactive-service", Note, Run, Lenient,
        "A service has no replicas, or only profiles that `COMPOSE_PROFILES` does not select.";
    ShellVariable = "shell-variable", Note, Run, Lenient,
        "A Compose file uses variables of your environment, so a replay needs the same values.";
    UnsetVariable = "unset-variable", Warn, Run, Lenient,
        "A Compose file uses a variable that has no value. Set it, or write `$$` for a dollar sign.";
    TruncatedCommand = "truncated-command", Warn, Run, Lenient,
        "A command in a Compose file has shell syntax, but no shell runs it. Use `sh -c`.";
    UnreadComposeFile = "unread-compose-file", Warn, Run, Lenient,
        "Docker Compose would merge a further file. Name it with `-f`.";
    UnreadableArchive = "unreadable-archive", Warn, Run, Lenient,
        "An archive of images was skipped, so an image may come from another place. Save the archive again, or remove it.";
    IncompleteMount = "incomplete-mount", Warn, Run, Lenient,
        "The source of a bind mount is missing or partly unreadable. Check its path and its permissions.";

    BlindCheck = "blind-check", Undecided, Run, Lenient,
        "The check of a crash test has not looked at anything that the command changes, so it cannot fail. Compare their paths.";
    IndirectCheck = "indirect-check", Note, Run, Lenient,
        "The check has only listed a directory or asked a server, and has looked at none of the changed files.";
    EmptyFileAccepted = "empty-file-accepted", Undecided, Run, Lenient,
        "The check has accepted an empty file that has contents before and after the command. Require them, as `test -s` does.";
    CheckPrintsError = "check-prints-error", Undecided, Run, Lenient,
        "A check has printed an error or another verdict than usual, but has exited with status 0. Make it fail, for example with `| grep -x ok`.";
    CheckOutput = "check-output", Note, Run, Lenient,
        "A passing check has printed other or fewer lines than without a fault.";
    CommandOutput = "command-output", Undecided, Run, Lenient,
        "The check reads the command's output, but does not require the new data after all of it. Correct its pattern.";
    StrictCheck = "strict-check", Note, Run, Lenient,
        "The check rejects the state from before the command, which an early crash leaves.";
    IgnoredDiskError = "ignored-disk-error", Undecided, Run, Lenient,
        "The command has exited with status 0 after a failed call. Let the check require the new data if `/run/crash/status` is 0.";
    UnknownCrashFile = "unknown-crash-file", Undecided, Run, Lenient,
        "The check has looked for a file that `/run/crash` never has. Correct the name.";
    ShellSyntax = "shell-syntax", Undecided, Run, Lenient,
        "`sh -e` has ignored an error, or reads a command differently than you may expect. Change the command.";
    DroppedInput = "dropped-input", Warn, Run, Lenient,
        "The commands do not get your standard input. Redirect it inside the command.";
    DroppedVariable = "dropped-variable", Warn, Run, Lenient,
        "The commands name a variable that only your shell has. Pass it with `--env`.";
    OptionalVariable = "optional-variable", Note, Run, Lenient,
        "A copied file mentions a variable that only your shell has, or an interpreter would read it.";
    ChangedCopy = "changed-copy", Undecided, Run, Lenient,
        "The command changes a real file that was copied without being asked for. Delete a leftover, or confirm an input with `--copy`.";
    CreatedFile = "created-file", Note, Run, Lenient,
        "The commands have created a file that they would have found in your directory.";
    UnusualPath = "unusual-path", Warn, Run, Lenient,
        "A path means something else on the simulated disk than in your shell. Use relative paths of single entries.";
    PipedOutput = "piped-output", Note, Run, Lenient,
        "The command's output is a pipe, so a buffer may hide an acknowledgement that comes too early.";
    BackgroundProcess = "background-process", Undecided, Run, Lenient,
        "A process was still working long after the command had ended. Make the command wait for it.";
    LargeMapping = "large-mapping", Undecided, Run, Lenient,
        "A mapped file is too large for crashes between its stores. Test with a smaller one.";
    MappedStores = "mapped-stores", Note, Run, Lenient,
        "A kill comes between two stores to a mapped file only if a system call does.";
    CrossDeviceRename = "cross-device-rename", Undecided, Run, Lenient,
        "A rename between `/tmp` and the data is atomic only on the simulated disk. Create the file in its final directory.";
}

impl Id {
    /// The word that begins its line.
    pub fn word(self, level: Level) -> &'static str {
        match self {
            _ if level == Undecided => "undecided",
            Self::AbsentFeature => "absent",
            Self::UnknownCall => "unknown",
            _ if level == Note => "note",
            _ => "warning",
        }
    }
}
