//! Replaces settings in the text of a scenario, as `--set` does.
//!
//! The result is again a scenario's text, so an artifact of such a run is complete. Its first lines record the overrides.

use std::fmt;

use toml::{Table, Value};

use super::model::Model;

/// Begins a line that records an override.
const RECORD: &str = "# --set ";

/// A new value for a key.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Override {
    /// The names of tables, the indexes in lists such as `[[faults]]`, and the key.
    pub path: Vec<String>,
    /// The value that replaces the written one.
    pub value: Value,
}

/// A value in TOML's syntax. Any other text is a string, so that `leader` needs no quotes.
fn value_of(text: &str) -> Value {
    let table = format!("value = {text}").parse::<Table>().ok().filter(|table| table.len() == 1);
    table.and_then(|mut table| table.remove("value")).unwrap_or_else(|| text.trim().into())
}

/// Splits `KEY=VALUE`.
fn split(text: &str) -> Result<(Vec<String>, &str), String> {
    let example = "expected KEY=VALUE, such as cluster.nodes=5 or faults.0.duration_ms=300";
    let (key, value) = text.split_once('=').filter(|(_, value)| !value.trim().is_empty()).ok_or(example)?;
    let dotted = key.replace('[', ".").replace(']', "");
    let table = format!("{dotted} = 0")
        .parse::<Table>()
        .map_err(|_| format!("`{key}` is not a valid key; {example}"))?;
    let [only] = &Override::all_in(&table)[..] else { return Err(example.to_owned()) };
    Ok((only.path.clone(), value))
}

impl Override {
    /// Reads `KEY=VALUE`.
    pub fn parse(text: &str) -> Result<Self, String> {
        split(text).map(|(path, value)| Self { path, value: value_of(value) })
    }

    /// Reads `KEY=VALUE,VALUE,…` as one override for each value.
    pub fn parse_each(text: &str) -> Result<Vec<Self>, String> {
        let (path, list) = split(text)?;
        if list.split_once("..").is_some_and(|(first, _)| first.trim().parse::<f64>().is_ok()) {
            return Err("a range has no step; list its values, as in cluster.nodes=3,5,7".to_owned());
        }
        let values = match value_of(&format!("[{list}]")) {
            Value::Array(values) => values,
            _ => list.split(',').map(value_of).collect(),
        };
        Ok(values.into_iter().map(|value| Self { path: path.clone(), value }).collect())
    }

    /// One override for each value in `table` and in the tables below it. `{ choices = […] }` counts as a value.
    pub fn all_in(table: &Table) -> Vec<Self> {
        let of_entry = |(key, value): (&String, &Value)| {
            let below = value.as_table().filter(|table| !table.contains_key("choices"));
            let mut all =
                below.map_or_else(|| vec![Self { path: Vec::new(), value: value.clone() }], Self::all_in);
            all.iter_mut().for_each(|it| it.path.insert(0, key.clone()));
            all
        };
        table.iter().flat_map(of_entry).collect()
    }

    /// The dotted key.
    pub fn key(&self) -> String {
        let is_bare = |part: &str| {
            !part.is_empty() && part.chars().all(|it| it.is_ascii_alphanumeric() || "_-".contains(it))
        };
        let written =
            |part: &String| if is_bare(part) { part.clone() } else { one_line(&part.as_str().into()) };
        self.path.iter().map(written).collect::<Vec<_>>().join(".")
    }

    /// One override for each key of this one's table, so that a table leaves the other keys as they are.
    pub fn leaves(&self) -> Vec<Self> {
        let (parent, key) = self.path.split_at(self.path.len().saturating_sub(1));
        let mut leaves = Self::all_in(&key.iter().map(|key| (key.clone(), self.value.clone())).collect());
        leaves.iter_mut().for_each(|leaf| leaf.path = [parent, &leaf.path].concat());
        leaves
    }

    fn apply(&self, root: &mut Value) -> Result<(), String> {
        if self.path.first().is_some_and(|table| table == "sweep") {
            return Err("[sweep] is not a setting of a run; use --seeds, --metric or --vary".to_owned());
        }
        let mut place = root;
        for (depth, part) in self.path.iter().enumerate() {
            let parent = self.path[..depth].join(".");
            place = match place {
                Value::Table(table) if table.is_empty() && part.parse::<usize>().is_ok() => {
                    return Err(format!("the scenario has no [[{parent}]]"));
                }
                Value::Table(table) => table.entry(part).or_insert_with(|| Table::new().into()),
                Value::Array(list) => {
                    let count = list.len();
                    let entry = part.parse().ok().and_then(|index: usize| list.get_mut(index));
                    entry.ok_or_else(|| {
                        format!("`{parent}` is a list of {count}; name an entry by its index, from 0")
                    })?
                }
                _ => return Err(format!("`{parent}` is a value, so it has no key `{part}`")),
            };
        }
        *place = self.value.clone();
        Ok(())
    }

    /// Applies `overrides` to the scenario `text`, in order. The caller has to parse the result, which may be no valid scenario.
    pub fn apply_all(overrides: &[Self], text: &str) -> Result<String, String> {
        let mut table: Table = text.parse().map_err(|error| format!("not TOML: {error}"))?;
        table.remove("sweep");
        let mut root = Value::Table(table);
        let mut records = String::new();
        for it in overrides {
            it.leaves()
                .iter()
                .try_for_each(|leaf| leaf.apply(&mut root))
                .map_err(|why| format!("{it}: {why}"))?;
            records += &format!("{RECORD}{it}\n");
        }
        Ok(records + &toml::to_string(&root).map_err(|error| error.to_string())?)
    }

    /// A further override that leaves in `checks.also` only the oracles that hold after `overrides`, if some do not.
    ///
    /// An invalid scenario needs none, because parsing it reports the error.
    pub fn dropping_unsound_checks(overrides: &[Self], text: &str) -> Option<Self> {
        let changed = Self::apply_all(overrides, text).ok()?;
        let model = Model::of("", &changed).ok()?;
        let table: Table = changed.parse().ok()?;
        let also = table.get("checks")?.get("also")?.as_array()?;
        let holds = |oracle: &&Value| oracle.as_str().is_none_or(|id| model.permits(id));
        let holding: Vec<Value> = also.iter().filter(holds).cloned().collect();
        let path = vec!["checks".to_owned(), "also".to_owned()];
        (holding.len() < also.len()).then(|| Self { path, value: holding.into() })
    }

    /// The lines in which [`Self::apply_all`] has recorded the overrides of `text`.
    pub(super) fn records_of(text: &str) -> String {
        Self::recorded_in(text).map(|it| format!("{RECORD}{it}\n")).collect()
    }

    /// A scenario that has only this value.
    pub(super) fn as_table(&self) -> Table {
        let nest = |value, key: &String| Value::Table(Table::from_iter([(key.clone(), value)]));
        self.path.iter().rfold(self.value.clone(), nest).as_table().cloned().unwrap_or_default()
    }

    /// The overrides that [`Self::apply_all`] has recorded in `text`, as arguments of `--set`.
    pub fn recorded_in(text: &str) -> impl Iterator<Item = &str> {
        text.lines().map_while(|line| line.strip_prefix(RECORD))
    }
}

/// A value in TOML's syntax. TOML would write a string with a line break on several lines, and JSON's escapes are valid in it.
fn one_line(value: &Value) -> String {
    match value {
        Value::String(text) => serde_json::Value::from(text.as_str()).to_string(),
        Value::Array(list) => format!("[{}]", list.iter().map(one_line).collect::<Vec<_>>().join(", ")),
        other => other.to_string().replace(['\n', '\r'], " "),
    }
}

impl fmt::Display for Override {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.key(), one_line(&self.value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_env::random::Draws;

    #[test]
    fn overrides_reach_tables_lists_and_quoted_names_and_are_recorded() {
        let texts =
            ["cluster.nodes=[3, 5]", "faults[0].target=follower", "random_faults.\"net.loss\".rate = 0.5"];
        let overrides = texts.map(|text| Override::parse(text).unwrap());
        let text = Override::apply_all(&overrides, "[[faults]]\ntarget = 'leader'").unwrap();
        let table: Table = text.parse().unwrap();
        assert_eq!(table["faults"][0]["target"].as_str(), Some("follower"));
        assert_eq!(table["random_faults"]["net.loss"]["rate"].as_float(), Some(0.5));
        let again: Vec<_> = Override::recorded_in(&text).map(|it| Override::parse(it).unwrap()).collect();
        assert_eq!(again, overrides);
    }

    #[test]
    fn override_with_a_table_keeps_the_other_keys() {
        let overrides = [Override::parse("network={ latency_ms = 3 }").unwrap()];
        let table: Table = Override::apply_all(&overrides, "network.jitter_ms = 0").unwrap().parse().unwrap();
        assert_eq!(table, "network = { latency_ms = 3, jitter_ms = 0 }".parse().unwrap());
    }

    #[test]
    fn dropping_unsound_checks_keeps_the_oracles_that_still_hold() {
        let text = "checks.also = ['kv.model', 'raft.premises']";
        let dropping = |set| Override::dropping_unsound_checks(&[Override::parse(set).unwrap()], text);
        assert_eq!(dropping("protocol.pre_vote=false"), Override::parse("checks.also=['kv.model']").ok());
        assert_eq!(dropping("cluster.nodes=5"), None);
    }

    #[test]
    fn parse_each_splits_only_at_the_outer_commas() {
        let values = |text| {
            Override::parse_each(text).unwrap().iter().map(|it| one_line(&it.value)).collect::<Vec<_>>()
        };
        assert_eq!(values("a.b=[1, 2],3"), ["[1, 2]", "3"]);
        assert_eq!(values("a.b=leader,n1+n2"), ["\"leader\"", "\"n1+n2\""]);
        assert!(Override::parse_each("a.b=3..5").unwrap_err().contains("list its values"));
    }

    #[test]
    fn random_overrides_are_rejected_or_survive_their_record() {
        let pieces =
            ["a", "faults", ".", "0", "=", "[", "]", "\"", "\n", ",", "{", "}", " ", "#", "é", "\\", "1.5"];
        let mut draw = Draws::new(0, "overrides").draw("texts", 0, 0);
        let mut accepted = 0;
        for _ in 0..3_000 {
            let mut piece =
                || (0..draw.between(1, 3)).map(|_| *draw.pick(&pieces).unwrap()).collect::<String>();
            let text = format!("{}={}", piece(), piece());
            let _ = Override::parse_each(&text);
            let Ok(parsed) = Override::parse(&text) else { continue };
            let Ok(applied) = Override::apply_all(std::slice::from_ref(&parsed), "[[faults]]\na = 1") else {
                continue;
            };
            assert!(applied.parse::<Table>().is_ok(), "{text:?}");
            assert_eq!(
                Override::recorded_in(&applied).map(Override::parse).collect::<Vec<_>>(),
                [Ok(parsed)],
                "{text:?}"
            );
            accepted += 1;
        }
        assert!(accepted > 100, "only {accepted}");
    }
}
