//! Finds the advice in the source, and compares it with `tests/advice.txt`.
//!
//! Advice is often put together from parts, far from its call of `help`. So every string counts that has several words, and among
//! them a flag or a `highwater` command.

use regex::Regex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const NOT_FOLLOWED: &str = "not followed, ";
const NO_ADVICE: &str = "no advice, ";

/// A file as `ARCHITECTURE.md` would name it, and a flag or the first word of a command. Both outlast a rewording.
type Key = (String, String);

fn files(pattern: &str) -> impl Iterator<Item = PathBuf> {
    glob::glob(&format!("{ROOT}/{pattern}")).unwrap().map(Result::unwrap)
}

/// The strings in `code` that consist of several words, up to its tests.
fn texts_in(code: &str) -> Vec<String> {
    let tests = Regex::new(r"#\[cfg\(test\)\]\n(pub\S* )?mod \w+ \{").unwrap();
    let code = &code[..tests.find(code).map_or(code.len(), |tests| tests.start())];
    // Comments, raw strings and characters are matched only to skip the quotes in them.
    let token =
        Regex::new(r###"(?s)//[^\n]*|\br##".*?"##|\br#".*?"#|\br"[^"]*"|'(?:\\.|[^\\'])'|"((?:\\.|[^"\\])*)""###)
            .unwrap();
    let strings = token.captures_iter(code).filter_map(|token| token.get(1));
    let texts = strings.map(|string| Vec::from_iter(string.as_str().split("\\\n").map(str::trim_start)).concat());
    texts.filter(|text| text.contains(' ')).collect()
}

fn advice_in_source() -> BTreeMap<Key, Vec<String>> {
    let subject = Regex::new(r"(?:^|[^\w-])(--[a-z][a-z-]+)|`highwater ([a-z]+)").unwrap();
    let mut found = BTreeMap::<Key, Vec<String>>::new();
    for path in files("src/**/*.rs").chain(files("crates/*/src/**/*.rs")) {
        let name = path.strip_prefix(ROOT).unwrap().to_str().unwrap();
        let name = name.strip_prefix("crates/").map_or(name.to_owned(), |name| name.replacen("/src/", "/", 1));
        let is_for_tests = ["bench/", "fuzzing/", "testkit/"].iter().any(|folder| name.starts_with(folder));
        let code = fs::read_to_string(&path).unwrap();
        if is_for_tests || name.ends_with("/tests.rs") || !subject.is_match(&code) {
            continue;
        }
        for text in texts_in(&code) {
            for named in subject.captures_iter(&text) {
                found.entry((name.clone(), named.extract::<1>().1[0].to_owned())).or_default().push(text.clone());
            }
        }
    }
    found
}

/// The tests of each key, or the reason why it has none.
fn listed_advice() -> BTreeMap<Key, String> {
    let mut listed = BTreeMap::new();
    let list = fs::read_to_string(Path::new(ROOT).join("tests/advice.txt")).unwrap();
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (key, proof) = line.split_once(": ").unwrap_or_else(|| panic!("no colon in: {line}"));
        let (file, subjects) = key.split_once(' ').unwrap_or_else(|| panic!("no flag or command in: {line}"));
        for subject in subjects.split(' ') {
            let earlier = listed.insert((file.to_owned(), subject.to_owned()), proof.to_owned());
            assert_eq!(earlier, None, "{file} {subject} is listed twice");
        }
    }
    listed
}

#[test]
fn all_advice_is_listed_with_the_test_that_follows_it() {
    let (found, listed) = (advice_in_source(), listed_advice());
    assert!(found.len() > 150, "the advice was not found");
    let mut wrong = Vec::new();
    for ((file, subject), texts) in found.iter().filter(|(key, _)| !listed.contains_key(*key)) {
        wrong.push(format!("{file} {subject} is not listed: {texts:?}"));
    }
    for (file, subject) in listed.keys().filter(|key| !found.contains_key(*key)) {
        wrong.push(format!("{file} no longer names {subject}"));
    }

    let code: String = files("tests/**/*.rs")
        .chain(files("python/tests/*.py"))
        .map(|path| fs::read_to_string(path).unwrap())
        .collect();
    let tested = listed.values().filter(|proof| !proof.starts_with(NOT_FOLLOWED) && !proof.starts_with(NO_ADVICE));
    let named = BTreeSet::from_iter(tested.flat_map(|tests| tests.split(' ')));
    let missing =
        named.into_iter().filter(|test| !["fn", "def"].iter().any(|word| code.contains(&format!("\n{word} {test}("))));
    wrong.extend(missing.map(|test| format!("there is no test {test}")));
    assert!(wrong.is_empty(), "tests/advice.txt differs from the source:\n{}", wrong.join("\n"));
}

/// The flags with which rows or results are lost or stay wrong.
const LOSSY: &str = "--accept-gap|--allow-dropped-state|--drop-state|--from-now|--skip-refused|--skip-record";

/// The first clause of `advice` that breaks the rule: from the first lossy flag on, each names such a flag and says what it costs.
fn find_careless_clause(advice: &str) -> Option<String> {
    let lossy = Regex::new(LOSSY).unwrap();
    let cost = r"\b(los(es?|t)|drops?|discards?|skips?|without|only|wrong|twice|differ|rounding)\b|gives them up|are left|old (rows|query)|replaces its changes";
    let cost = Regex::new(cost).unwrap();
    let advice = advice.replace("remove --from-now", "");
    let separator = Regex::new(r"; |\. |, or ").unwrap();
    let mut clauses = separator.split(&advice).skip_while(|clause| !lossy.is_match(clause));
    clauses.find(|clause| !lossy.is_match(clause) || !cost.is_match(&lossy.replace_all(clause, ""))).map(str::to_owned)
}

#[test]
fn advice_that_loses_data_says_so_and_comes_last() {
    assert_eq!(find_careless_clause("restore it, or skip its rows with --accept-gap"), None);
    assert_eq!(find_careless_clause("restore it, or pass --skip-refused").as_deref(), Some("pass --skip-refused"));
    assert_eq!(find_careless_clause("--accept-gap skips its rows; restore it").as_deref(), Some("restore it"));

    let listed = listed_advice();
    let lossy = Regex::new(LOSSY).unwrap();
    let mut careless = BTreeSet::new();
    for (key, texts) in advice_in_source() {
        if lossy.is_match(&key.1) && !listed.get(&key).is_some_and(|proof| proof.starts_with(NO_ADVICE)) {
            let clauses = texts.iter().filter_map(|text| Some((text, find_careless_clause(text)?)));
            careless.extend(clauses.map(|(text, clause)| format!("{}: '{clause}' in: {text}", key.0)));
        }
    }
    assert!(careless.is_empty(), "{careless:#?}");
}
