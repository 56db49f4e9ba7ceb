//! Selectors of access, retention and rewrites see a series with the external labels of its cluster.
//!
//! Stored series lack these labels, so a selector is translated. As in Prometheus, a label of the series itself wins.

use koios_model::{Labels, MatchType, Matcher};

/// The selectors of which a stored series matches one exactly if it matches `set` with the `external` labels.
pub fn with_external_labels(set: &[Matcher], external: &Labels) -> Vec<Vec<Matcher>> {
    let mut sets = vec![set.to_vec()];
    for (name, value) in external {
        let takes = |value| set.iter().filter(|m| m.name == name).all(|m| m.matches(value));
        match (takes(value), takes("")) {
            (true, false) => {
                for mut unlabelled in sets.clone() {
                    unlabelled.retain(|m| m.name != name);
                    unlabelled.push(Matcher::equal(name, ""));
                    sets.push(unlabelled);
                }
            }
            (false, true) => {
                sets.iter_mut().for_each(|set| set.extend(Matcher::new(MatchType::NotEqual, name, "")));
            }
            _ => {}
        }
    }
    sets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_is_selected_as_if_it_had_the_external_labels_that_it_lacks() {
        let external = Labels::from_pairs([("env", "prod"), ("site", "prod")]);
        let matchers = |name| {
            let of =
                move |kind| ["", "prod", "dev", "d.*|"].map(|value| Matcher::new(kind, name, value).unwrap());
            MatchType::ALL.into_iter().flat_map(of)
        };
        let pairs = matchers("env")
            .flat_map(|a| matchers("env").chain(matchers("site")).map(move |b| [a.clone(), b]));
        for set in pairs {
            let sets = with_external_labels(&set, &external);
            for own in ["", "prod", "dev"].into_iter().flat_map(|env| [[env, ""], [env, "dev"]]) {
                let stored = |m: &Matcher| own[usize::from(m.name == "site")];
                let wanted =
                    set.iter().all(|m| m.matches(if stored(m).is_empty() { "prod" } else { stored(m) }));
                assert_eq!(
                    sets.iter().any(|set| set.iter().all(|m| m.matches(stored(m)))),
                    wanted,
                    "{set:?} {own:?}"
                );
            }
        }
    }
}
