//! Resolves the user of an image, as a container engine does.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct User {
    pub id: u32,
    pub group: u32,
    pub groups: Vec<u32>,
    pub home: String,
}

/// The fields of the first line that has a name, or else a number as its ID.
fn record<'a>(file: &'a str, name: &str) -> Option<Vec<&'a str>> {
    let field = if name.parse::<u32>().is_ok() { 2 } else { 0 };
    file.lines().map(|line| line.split(':').collect::<Vec<_>>()).find(|it| it.get(field) == Some(&name))
}

/// Looks up `USER[:GROUP]` in the texts of `/etc/passwd` and `/etc/group`. The error is the name that they lack.
pub(super) fn resolve<'a>(text: &'a str, passwd: &str, groups: &str) -> Result<User, &'a str> {
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    let user = if user.is_empty() { "0" } else { user };
    let number = |fields: &[&str], field: usize| fields.get(field)?.parse::<u32>().ok();
    let id_of = |name: &'a str, fields: &[&str]| {
        number(fields, 2).or(name.parse().ok()).or((name == "root").then_some(0)).ok_or(name)
    };
    let account = record(passwd, user).unwrap_or_default();
    let (id, home) = (id_of(user, &account)?, account.get(5).copied().unwrap_or("/").to_owned());
    if !group.is_empty() {
        let group = id_of(group, &record(groups, group).unwrap_or_default())?;
        return Ok(User { id, group, groups: vec![group], home });
    }
    let is_member = |fields: &Vec<&str>| {
        fields.get(3).is_some_and(|names| names.split(',').any(|name| account.first() == Some(&name)))
    };
    let others = groups.lines().map(|line| line.split(':').collect()).filter(is_member);
    let group = number(&account, 3).unwrap_or(0);
    let others = others.filter_map(|fields| number(&fields, 2)).filter(|it| *it != group);
    Ok(User { id, group, groups: [group].into_iter().chain(others).collect(), home })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    const PASSWD: &str = "root:x:0:0::/root:/bin/sh\n# comment\ndb:x:999:998::/var/lib/db:/bin/sh\n";
    const GROUPS: &str = "root:x:0:\ndb:x:998:\nssl:x:101:web,db\n";

    #[test]
    #[ignore = "slower"]
    fn user_has_the_groups_of_its_account_unless_one_is_named() {
        for (text, id, groups, home) in [
            ("", 0, &[0][..], "/root"),
            ("db", 999, &[998, 101], "/var/lib/db"),
            ("999", 999, &[998, 101], "/var/lib/db"),
            ("db:ssl", 999, &[101], "/var/lib/db"),
            ("1000", 1_000, &[0], "/"),
            ("1000:1001", 1_000, &[1_001], "/"),
        ] {
            let expected = User { id, group: groups[0], groups: groups.to_vec(), home: home.to_owned() };
            assert_eq!(resolve(text, PASSWD, GROUPS), Ok(expected), "{text}");
        }
        assert_eq!(resolve("root:root", "", "").map(|it| it.id), Ok(0));
        assert_eq!(resolve("web", PASSWD, GROUPS), Err("web"));
        assert_eq!(resolve("db:web", PASSWD, GROUPS), Err("web"));
    }

    #[test]
    #[ignore = "slower"]
    fn numeric_user_keeps_its_id_whatever_the_files_contain() {
        let mut rng = Rng::new(1, "users");
        for _ in 0..2_000 {
            let [passwd, groups] = [PASSWD, GROUPS].map(|text| {
                let (before, after) = text.split_at(rng.below(text.len() as u64) as usize);
                [before, rng.pick(&[":", "\n", ",", "é", "99999999999", "-"]), after].concat()
            });
            assert_eq!(resolve("999", &passwd, &groups).map(|it| it.id), Ok(999));
        }
    }
}
