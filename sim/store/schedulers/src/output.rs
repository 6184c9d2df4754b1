//! The `--output` option.

use std::io::IsTerminal;

use clap::ValueEnum;

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// An aligned table, for terminals.
    Table,
    /// Plain lines, for pipes.
    Plain,
    /// JSON with stable fields.
    Json,
}

impl Output {
    /// Returns the requested format. The default is a table on a terminal, and plain lines elsewhere.
    pub fn or_default(asked: Option<Output>) -> Output {
        asked.unwrap_or_else(|| if std::io::stdout().is_terminal() { Output::Table } else { Output::Plain })
    }
}
