//! `txn`: parses a transaction from the words of the command line, and executes it.

use std::io::IsTerminal as _;
use std::iter::Peekable;
use std::slice;

use bytes::Bytes;
use serde_json::{Value, json};

use crate::cli::common::client::ClientArgs;
use crate::cli::common::failure::{Code, Failure, nearest};
use crate::cli::common::output::Output;
use crate::cli::common::target::Fallback;
use crate::cli::common::values::{argument, shown};
use crate::cli::keys::items::{column, failed, json_bytes, json_item, lease_id, ttl};
use eraft_client::store::{Committed, Compare, Item, Op, Transaction};

const COMPARISONS: [&str; 5] = ["version", "created", "value", "exists", "missing"];
const OPERATIONS: [&str; 4] = ["get", "put", "append", "delete"];

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Txn {
    /// The transaction, as described below. Put -- before it if a key or value starts with a dash.
    #[arg(value_name = "WORD", required = true, allow_negative_numbers = true)]
    words: Vec<String>,
    /// A unique text that makes the command safe to repeat. For at least ten minutes, a repetition prints the first
    /// result and executes nothing.
    #[arg(long, value_name = "TEXT")]
    idempotency_key: Option<String>,
    /// Read and print keys as hexadecimal.
    #[arg(long)]
    key_hex: bool,
    /// Read and print values as hexadecimal.
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// An operation, with the name and key under which its result is printed.
#[derive(Debug)]
struct Named {
    name: &'static str,
    key: Bytes,
    op: Op,
}

/// A transaction as it was written.
#[derive(Debug, Default)]
struct Parsed {
    compares: Vec<Compare>,
    then: Vec<Named>,
    otherwise: Vec<Named>,
}

impl Parsed {
    fn transaction(&self) -> Transaction {
        let transaction = self.compares.iter().cloned().fold(Transaction::new(), Transaction::when);
        let transaction = self.then.iter().map(|named| named.op.clone()).fold(transaction, Transaction::then);
        self.otherwise.iter().map(|named| named.op.clone()).fold(transaction, Transaction::otherwise)
    }
}

/// Every comparison and operation has a fixed number of arguments, so keys and values may equal keywords.
struct Parser<'a> {
    words: Peekable<slice::Iter<'a, String>>,
    key_hex: bool,
    hex: bool,
}

impl<'a> Parser<'a> {
    fn parse(words: &'a [String], key_hex: bool, hex: bool) -> Result<Parsed, Failure> {
        let (mut parser, mut parsed) =
            (Self { words: words.iter().peekable(), key_hex, hex }, Parsed::default());
        if !parser.skip("if") {
            if !words.first().is_some_and(|word| OPERATIONS.contains(&word.as_str())) {
                return Err(unexpected(words.first(), &[&["if"][..], &OPERATIONS].concat()));
            }
            parsed.then = parser.list(&OPERATIONS, &[], Self::operation)?;
            return Ok(parsed);
        }
        parsed.compares = parser.list(&COMPARISONS, &["then", "else"], Self::comparison)?;
        if parser.skip("then") {
            parsed.then = parser.list(&OPERATIONS, &["else"], Self::operation)?;
        }
        if parser.skip("else") {
            parsed.otherwise = parser.list(&OPERATIONS, &[], Self::operation)?;
        }
        Ok(parsed)
    }

    fn skip(&mut self, keyword: &str) -> bool {
        self.words.next_if(|word| *word == keyword).is_some()
    }

    /// Parses one or more items that start with one of `names`, up to one of `ends` or the last word.
    fn list<T>(
        &mut self,
        names: &[&'static str],
        ends: &[&'static str],
        item: fn(&mut Self, &'static str) -> Result<T, Failure>,
    ) -> Result<Vec<T>, Failure> {
        let mut items = Vec::new();
        loop {
            let ends = if items.is_empty() || self.skip("and") {
                &[][..]
            } else if self.words.peek().is_none_or(|word| ends.contains(&word.as_str())) {
                return Ok(items);
            } else {
                ends
            };
            let word = self.words.next();
            let Some(name) = names.iter().find(|name| word.is_some_and(|word| word == *name)) else {
                return Err(unexpected(word, &[names, ends].concat()));
            };
            items.push(item(self, name)?);
        }
    }

    fn comparison(&mut self, name: &'static str) -> Result<Compare, Failure> {
        let key = self.bytes(name, "KEY", self.key_hex)?;
        let version = |text: &str| text.parse::<u64>().map_err(|_| "expected a whole number".to_owned());
        Ok(match name {
            "version" => Compare::version(key, self.parsed(name, "VERSION", version)?),
            "created" => Compare::created(key, self.parsed(name, "VERSION", version)?),
            "value" => Compare::value(key, self.bytes(name, "VALUE", self.hex)?),
            "exists" => Compare::exists(key),
            _ => Compare::missing(key),
        })
    }

    fn operation(&mut self, name: &'static str) -> Result<Named, Failure> {
        let key = self.bytes(name, "KEY", self.key_hex)?;
        let op = match name {
            "get" => Op::get(key.clone()),
            "delete" => Op::delete(key.clone()),
            "append" => Op::append(key.clone(), self.bytes(name, "VALUE", self.hex)?),
            _ => {
                let value = self.bytes(name, "VALUE", self.hex)?;
                if self.skip("ttl") {
                    Op::put_with_ttl(key.clone(), value, self.parsed("ttl", "TIME", ttl)?)
                } else if self.skip("keep-ttl") {
                    Op::put_keep_ttl(key.clone(), value)
                } else if self.skip("lease") {
                    Op::put_with_lease(key.clone(), value, self.parsed("lease", "ID", lease_id)?)
                } else {
                    Op::put(key.clone(), value)
                }
            }
        };
        Ok(Named { name, key, op })
    }

    /// Returns the argument `what` of the keyword `name`.
    fn next(&mut self, name: &str, what: &str) -> Result<&'a str, Failure> {
        let word = self.words.next().map(String::as_str);
        word.ok_or_else(|| Failure::usage(format!("txn: the last `{name}` has no {what}; see --help")))
    }

    fn bytes(&mut self, name: &str, what: &str, hex: bool) -> Result<Bytes, Failure> {
        argument(&format!("txn: {what} of `{name}`"), self.next(name, what)?, hex)
    }

    fn parsed<T>(
        &mut self,
        name: &str,
        what: &str,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<T, Failure> {
        let word = self.next(name, what)?;
        parse(word).map_err(|reason| {
            Failure::usage(format!("txn: invalid {what} {} of `{name}`: {reason}", shown(word.as_bytes())))
        })
    }
}

fn unexpected(word: Option<&String>, expected: &[&str]) -> Failure {
    let found = word.map_or("the end of the transaction".to_owned(), |word| shown(word.as_bytes()));
    let hint = match word.map(String::as_str) {
        Some(word) if word.contains(' ') => "; quote only single keys and values".to_owned(),
        Some(word) if COMPARISONS.contains(&word) => "; comparisons come first, after `if`".to_owned(),
        Some(word) if OPERATIONS.contains(&word) => "; operations follow `then` or `else`".to_owned(),
        word => {
            let meant =
                word.filter(|word| word.len() > 1).and_then(|word| nearest(word, expected.iter().copied()));
            meant.map(|meant| format!("; did you mean `{meant}`?")).unwrap_or_default()
        }
    };
    Failure::usage(format!(
        "txn: expected one of {}, but found {found}{hint}; see --help",
        expected.join(", ")
    ))
}

impl Txn {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let parsed = Parser::parse(&self.words, self.key_hex, self.hex)?;
        let (transaction, retry) = match self.idempotency_key.clone() {
            Some(key) => {
                (parsed.transaction().idempotency_key(key), "repeat it with the same --idempotency-key")
            }
            None => (parsed.transaction(), crate::cli::keys::items::UNSAFE_TO_RETRY),
        };
        let transact = async |store: &eraft_client::Store| {
            store.transact(transaction).await.map_err(|error| failed("txn", &error, retry))
        };
        let Committed { succeeded, results, .. } =
            self.client.with_store(Fallback::Announced, transact).await?;
        let executed = if succeeded { &parsed.then } else { &parsed.otherwise };
        let results = executed.iter().zip(results.iter().map(Option::as_ref));
        if output.is_json() {
            let results: Vec<Value> = results.map(|(named, item)| self.json(named, item)).collect();
            output.json(&json!({ "succeeded": succeeded, "results": results }))?;
        } else {
            if std::io::stdout().is_terminal() && !executed.is_empty() {
                output.line("OP\tKEY\tVERSION\t\t\tVALUE")?;
            }
            output
                .bytes(results.map(|(named, item)| self.line(named, item)).collect::<String>().as_bytes())?;
        }
        if succeeded {
            return Ok(());
        }
        let effect =
            if executed.is_empty() { "nothing was executed" } else { "the else branch was executed" };
        Err(Failure::new(Code::Refused, format!("txn: a comparison does not hold, so {effect}")))
    }

    fn json(&self, Named { name, key, .. }: &Named, item: Option<&Item>) -> Value {
        let mut json = json_item(json_bytes(key, self.key_hex), item);
        json["op"] = json!(name);
        if *name == "get" {
            json["value"] = json!(item.map(|item| json_bytes(&item.value, self.hex)));
        }
        json
    }

    fn line(&self, Named { name, key, .. }: &Named, item: Option<&Item>) -> String {
        let value =
            item.filter(|_| *name == "get").map(|item| format!("\t{}", column(&item.value, self.hex)));
        let version = item.map_or(0, |item| item.version);
        format!("{name}\t{}\t{version}{}\n", column(key, self.key_hex), value.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn parse(text: &str) -> Result<Transaction, String> {
        let words: Vec<String> = text.split(' ').map(str::to_owned).collect();
        Parser::parse(&words, false, false)
            .map(|parsed| parsed.transaction())
            .map_err(|failure| failure.message)
    }

    #[test]
    fn parser_accepts_keywords_as_keys_and_values() {
        let expected = Transaction::new()
            .when(Compare::value("then", "else"))
            .when(Compare::version("and", 7))
            .then(Op::put_with_ttl("ttl", "ttl", Duration::from_secs(1)))
            .then(Op::put_keep_ttl("a", "keep-ttl"))
            .then(Op::delete("else"))
            .otherwise(Op::get("if"));
        let text = "if value then else and version and 7 then put ttl ttl ttl 1s put a keep-ttl keep-ttl delete else else get if";
        assert_eq!(parse(text), Ok(expected));
    }

    #[test]
    fn parser_names_the_mistake() {
        for (text, reason) in [
            ("put a", "the last `put` has no VALUE"),
            ("put a 1 and", "found the end of the transaction"),
            ("put a 1 else get a", "found \"else\""),
            ("put a 1 ttl 0s", "between 1ms and 3650days"),
            ("exists a then get a", "after `if`"),
            ("if then get a", "found \"then\""),
            ("if exists a put a 1", "follow `then` or `else`"),
            ("if exists a thne get a", "did you mean `then`?"),
            ("if version a then get a", "invalid VERSION \"then\""),
        ] {
            let message = parse(text).unwrap_err();
            assert!(message.contains(reason), "{text}: {message}");
        }
    }
}
