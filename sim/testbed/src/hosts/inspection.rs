//! Looks at one host of a run that has been stopped: it saves the host's files, or runs a command there.

use std::path::Path;

use eraft_testbed_os::kernel;

use super::{Driver, Error, Supervisor};
use crate::execution::prepared;
use crate::execution::request::Inspection;
use crate::recording::observer::Observer;
use crate::recording::outcome::violation;

/// The label of the command, and the number of its output stream.
pub(crate) const LABEL: u32 = i32::MAX as u32;
pub(crate) const OUTPUT_BYTES_MAX: usize = 64 << 20;
const SAVED_BYTES_MAX: usize = 2 << 30;

impl<S: Supervisor> Driver<'_, S> {
    /// Ends the run. The files, or the output of `run_command`, become the attachment of the outcome, whose violation then only
    /// says whether the inspection has failed.
    pub fn inspect(
        &mut self,
        request: &Inspection,
        working_directory: Option<&Path>,
        run_command: impl FnOnce(&mut Self, &str) -> Result<(), Error>,
    ) -> Result<Observer, String> {
        let ended = kernel::now();
        let result = match &request.command {
            Some(line) => run_command(self, line),
            None => self.save(request, working_directory),
        };
        let mut observer = self.finish(ended)?;
        observer.outcome.violation = result.err().map(|error| violation("inspection", "", error.to_string()));
        Ok(observer)
    }

    fn save(&mut self, request: &Inspection, working_directory: Option<&Path>) -> Result<(), Error> {
        let mut save = |top| {
            self.kernel
                .save_tree(request.host, top, SAVED_BYTES_MAX)
                .ok_or("the files exceed 2 GiB; choose a smaller --path")
        };
        let mut files = save(request.path.as_deref().unwrap_or("/data".as_ref()))?;
        // The root would be the whole image.
        let fallback = working_directory.filter(|it| request.path.is_none() && it.parent().is_some());
        if let Some(directory) = fallback.filter(|_| files.is_empty()) {
            files = save(directory)?;
        }
        let bytes = postcard::to_vec(&prepared::tree(files))?;
        self.shared.observe(|observer| observer.outcome.attachment = bytes);
        Ok(())
    }
}
