//! Lists a diagnosis for a reader.

use super::Diagnosis;

/// The parts of `diagnosis` that are shown below the message, each with its label.
pub fn lines(diagnosis: &Diagnosis) -> Vec<(&'static str, String)> {
    let Diagnosis { rule, expected, actual, generated_inputs, evidence, .. } = diagnosis;
    let rule = Some(rule).filter(|rule| !rule.is_empty());
    let single = [("rule", rule), ("expected", expected.as_ref()), ("actual", actual.as_ref())];
    let single = single.into_iter().filter_map(|(label, text)| Some((label, text?.clone())));
    let evidence = evidence.iter().map(|sentence| ("evidence", sentence.clone()));
    let inputs =
        (1..).zip(generated_inputs).map(|(number, input)| ("generated", format!("{number}. {input}")));
    single.chain(evidence).chain(inputs).collect()
}

#[cfg(test)]
mod tests {
    use crate::oracles::Violation;
    use crate::statement;
    use eraft_base::types::{NodeId, Term};

    use super::*;

    #[test]
    fn lines_start_with_the_rule_of_the_oracle_and_number_the_generated_inputs() {
        let stated = statement!("{actual} leads term {term}", actual = NodeId(2), term = Term(3));
        let stated = stated.generated_inputs(["a timeout".to_owned(), "a vote".to_owned()]);
        let found = lines(&Violation::new("raft.election_safety", stated.clone()).diagnosis);
        let labels: Vec<&str> = found.iter().map(|(label, _)| *label).collect();
        assert_eq!(labels, ["rule", "actual", "generated", "generated"]);
        assert!(found[0].1.contains("leader"), "{found:?}");
        assert_eq!(found[3].1, "2. a vote");
        let specific = Violation::new("raft.election_safety", stated.rule("a candidate needs a majority"));
        assert_eq!(specific.diagnosis.rule, "a candidate needs a majority");
    }
}
