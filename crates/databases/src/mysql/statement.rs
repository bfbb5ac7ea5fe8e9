//! Finds out what a statement in the binary log does to a table.

use highwater_connector::catalog::Rename;
use highwater_format::declared::same_name;
use sqlparser::dialect::MySqlDialect;
use sqlparser::keywords::Keyword::{self, *};
use sqlparser::tokenizer::{Token, Tokenizer};
use std::ops::Range;

/// A change that the log has no rows of.
#[derive(Debug, PartialEq)]
pub(super) enum Effect {
    Truncates,
    /// Removes or exchanges the rows of a partition.
    TruncatesPartition,
    Drops,
    Renames,
    Writes,
    /// With the columns that are dropped or get another name.
    Alters(Vec<String>),
}

/// A table that statements may name.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub database: &'a str,
    pub table: &'a str,
    /// True if the server tells names apart by the case of their letters.
    pub is_case_sensitive: bool,
}

/// The words of a statement, without those of its subqueries.
pub(super) struct Statement<'a> {
    tokens: Vec<Token>,
    keywords: Vec<Keyword>,
    /// The database in which it ran.
    current: &'a str,
}

impl<'a> Statement<'a> {
    pub(super) fn parse(text: &str, current: &'a str) -> Self {
        let mut all = Vec::new();
        // the tokens before an error have the verb and the table
        let _ = Tokenizer::new(&MySqlDialect {}, text).tokenize_with_location_into_buf(&mut all);
        let mut all =
            all.into_iter().map(|token| token.token).filter(|token| !matches!(token, Token::Whitespace(_))).peekable();
        let mut tokens = Vec::new();
        // the open parentheses of a subquery
        let mut depth = 0;
        while let Some(token) = all.next() {
            match token {
                Token::LParen if depth > 0 || all.peek().is_some_and(|next| matches!(keyword(next), SELECT | WITH)) => {
                    depth += 1
                }
                Token::RParen if depth > 0 => depth -= 1,
                _ if depth > 0 => {}
                token => tokens.push(token),
            }
        }
        Statement { keywords: tokens.iter().map(keyword).collect(), tokens, current }
    }

    /// True if it inserts, updates or deletes rows.
    pub(super) fn is_write(&self) -> bool {
        matches!(self.keywords[..], [INSERT | REPLACE | LOAD | UPDATE | DELETE | WITH, ..])
    }

    pub(super) fn is_about_triggers(&self) -> bool {
        self.keywords.contains(&TRIGGER)
    }

    pub(super) fn effect(&self, target: Target) -> Option<Effect> {
        let names_it = self.names_any(0..self.tokens.len(), target);
        match self.keywords[..] {
            [DROP, DATABASE | SCHEMA, ..] => {
                (2..self.tokens.len()).any(|at| self.is(at, target.database, target)).then_some(Effect::Drops)
            }
            _ if !names_it => None,
            [TRUNCATE, ..] => Some(Effect::Truncates),
            [DROP, TABLE | TABLES, ..] => Some(Effect::Drops),
            [RENAME, TABLE | TABLES, ..] => Some(Effect::Renames),
            [ALTER, TABLE, ..] => self.effect_of_alter(target),
            [WITH, ..] => self.writes(self.find(0, &[UPDATE, DELETE]), target).then_some(Effect::Writes),
            _ => self.writes(0, target).then_some(Effect::Writes),
        }
    }

    /// True if one of the statements in this body of a trigger writes `target`.
    pub(super) fn writes_anywhere(&self, target: Target) -> bool {
        (0..self.tokens.len()).any(|verb| self.writes(verb, target))
    }

    /// True if the statement that begins at `verb` writes `target`. All tables that an UPDATE or a DELETE joins count.
    fn writes(&self, verb: usize, target: Target) -> bool {
        match self.keywords.get(verb) {
            Some(INSERT | REPLACE) => {
                let is_modifier =
                    |word: &&Keyword| matches!(word, LOW_PRIORITY | DELAYED | HIGH_PRIORITY | IGNORE | INTO);
                self.names_at(verb + 1 + self.keywords[verb + 1..].iter().take_while(is_modifier).count(), target)
            }
            Some(LOAD) => self.names_at(self.find(verb, &[TABLE]) + 1, target),
            Some(UPDATE) => self.names_any(verb..self.find(verb, &[SET]), target),
            Some(DELETE) => self.names_any(verb..self.find(verb, &[WHERE]), target),
            _ => false,
        }
    }

    fn effect_of_alter(&self, target: Target) -> Option<Effect> {
        let is_altered = self.names_at(2, target);
        let mut removed = Vec::new();
        for at in 3..self.tokens.len() {
            let column = at + 1 + usize::from(self.keywords.get(at + 1) == Some(&COLUMN));
            match self.keywords[at..] {
                [EXCHANGE, PARTITION, ..] => return Some(Effect::TruncatesPartition),
                [TRUNCATE | DROP, PARTITION, ..] if is_altered => return Some(Effect::TruncatesPartition),
                [DROP | RENAME, INDEX | KEY | PRIMARY | FOREIGN | CHECK | CONSTRAINT | DEFAULT, ..] => {}
                [CHANGE, ..]
                    if self.word(column).zip(self.word(column + 1)).is_some_and(|(old, new)| same_name(old, new)) => {}
                [DROP | CHANGE, ..] | [RENAME, COLUMN, ..] => removed.extend(self.word(column).map(str::to_owned)),
                [RENAME, next, ..]
                    if is_altered || self.names_at(at + 1 + usize::from(matches!(next, TO | AS)), target) =>
                {
                    return Some(Effect::Renames);
                }
                _ => {}
            }
        }
        is_altered.then_some(Effect::Alters(removed))
    }

    /// True if this ALTER TABLE may give existing rows other values: by a new column that is not NULL, or by a conversion. Unless it ran in a
    /// session that `is_strict`, MySQL also replaces the texts and NULLs that do not fit a column, where it would otherwise fail.
    ///
    /// `type_of` gives the types with which the columns are read. A new comment or default repeats that type. Of several statements that
    /// change a type and change it back, one names another.
    pub(super) fn may_change_values<'t>(&self, is_strict: bool, type_of: impl Fn(&str) -> Option<&'t str>) -> bool {
        let is_any = |at: usize, words: &[&str]| {
            self.word(at).is_some_and(|word| words.iter().any(|other| same_name(word, other)))
        };
        // `name` is the place of the column's name before its type.
        let keeps_values = |name: usize, clause: &Range<usize>| {
            let words = &self.keywords[clause.clone()];
            // A NULL becomes the next number or the present time.
            let fills_nulls = words.contains(&AUTO_INCREMENT)
                || (is_any(name + 1, &["timestamp"]) && words.windows(2).any(|two| two == [NOT, NULL]));
            let written = self.tokens.get(name + 1..clause.end).unwrap_or_default();
            let has_same_type = self.word(name).and_then(&type_of).is_some_and(|known| is_same_type(written, known));
            is_strict
                && (is_any(name + 1, &["varchar", "text", "mediumtext", "longtext", "enum"])
                    || (has_same_type && !fills_nulls))
        };
        self.clauses().into_iter().any(|clause| {
            let words = &self.keywords[clause.clone()];
            let column = clause.start + 1 + usize::from(words.get(1) == Some(&COLUMN));
            match words {
                [ADD, INDEX | KEY | UNIQUE | PRIMARY | FOREIGN | CHECK | CONSTRAINT | PARTITION, ..] => false,
                [ADD, ..] => {
                    // A later MODIFY can make a stored generated column an ordinary one, which keeps its values.
                    words.contains(&AUTO_INCREMENT)
                        || (words.contains(&AS) && words.contains(&STORED))
                        || words.windows(2).any(|two| two == [NOT, NULL] || (two[0] == DEFAULT && two[1] != NULL))
                }
                [MODIFY | CHANGE, ..] if words.contains(&AS) => true,
                [CONVERT, ..] => !is_strict,
                [MODIFY, ..] => !keeps_values(column, &clause),
                [CHANGE, ..] => !keeps_values(column + 1, &clause),
                _ => is_any(clause.start, &["import"]),
            }
        })
    }

    /// The tables of `database` that it renames, and their columns.
    pub(super) fn renames(&self, database: &str) -> Vec<Rename> {
        let table = |at: usize| {
            let is_qualified = self.after_name(at) > at + 1;
            let owner = if is_qualified { self.word(at)? } else { self.current };
            self.word(self.after_name(at) - 1).filter(|_| same_name(owner, database)).map(str::to_owned)
        };
        let of_table = |from, to| Some(Rename { column_of: None, from: table(from)?, to: table(to)? });
        let of_column = |from, to| {
            Some(Rename {
                column_of: Some(table(2)?),
                from: self.word(from)?.to_owned(),
                to: self.word(to)?.to_owned(),
            })
        };
        let of_clause = |Range { start, end }: Range<usize>| match self.keywords[start..end] {
            _ if self.keywords[0] == RENAME => of_table(start, self.after_name(start) + 1),
            [RENAME, INDEX | KEY, ..] => None,
            [RENAME, COLUMN, ..] => of_column(start + 2, start + 4),
            [RENAME, TO | AS, ..] => of_table(2, start + 2),
            [RENAME, ..] => of_table(2, start + 1),
            [CHANGE, COLUMN, ..] => of_column(start + 2, start + 3),
            [CHANGE, ..] => of_column(start + 1, start + 2),
            _ => None,
        };
        let mut renames: Vec<Rename> = self.clauses().into_iter().filter_map(of_clause).collect();
        renames.sort_by_key(|rename| rename.column_of.is_none());
        renames
    }

    /// The places of the comma-separated parts of an ALTER TABLE or a RENAME TABLE.
    fn clauses(&self) -> Vec<Range<usize>> {
        let first = match self.keywords[..] {
            [ALTER, TABLE, ..] => self.after_name(2).min(self.tokens.len()),
            [RENAME, TABLE | TABLES, ..] => 2,
            _ => return Vec::new(),
        };
        let mut clauses = Vec::new();
        let mut start = first;
        let mut depth = 0;
        for (at, token) in self.tokens.iter().enumerate().skip(first) {
            depth += i32::from(*token == Token::LParen) - i32::from(*token == Token::RParen);
            if depth == 0 && *token == Token::Comma {
                clauses.push(start..at);
                start = at + 1;
            }
        }
        clauses.push(start..self.tokens.len());
        clauses
    }

    /// The place after the name of a table that begins at `at`.
    fn after_name(&self, at: usize) -> usize {
        if self.tokens.get(at + 1) == Some(&Token::Period) { at + 3 } else { at + 1 }
    }

    /// The place of the first of `wanted` from `start` on, or else the end of the statement.
    fn find(&self, start: usize, wanted: &[Keyword]) -> usize {
        let is_found = |at: &usize| wanted.contains(&self.keywords[*at]) || self.tokens[*at] == Token::SemiColon;
        (start..self.tokens.len()).find(is_found).unwrap_or(self.tokens.len())
    }

    fn word(&self, at: usize) -> Option<&str> {
        match self.tokens.get(at)? {
            Token::Word(word) => Some(&word.value),
            Token::DoubleQuotedString(text) => Some(text),
            _ => None,
        }
    }

    fn is(&self, at: usize, name: &str, target: Target) -> bool {
        self.word(at).is_some_and(|word| target.is_same(word, name))
    }

    /// True if the name that begins at `at` is that of `target`.
    fn names_at(&self, at: usize, target: Target) -> bool {
        if self.tokens.get(at + 1) == Some(&Token::Period) {
            return self.is(at, target.database, target) && self.is(at + 2, target.table, target);
        }
        self.is(at, target.table, target) && target.is_same(self.current, target.database)
    }

    fn names_any(&self, mut places: Range<usize>, target: Target) -> bool {
        places.any(|at| !self.tokens[..at].ends_with(&[Token::Period]) && self.names_at(at, target))
    }
}

impl Target<'_> {
    pub(super) fn is_same(&self, one: &str, other: &str) -> bool {
        one == other || (!self.is_case_sensitive && same_name(one, other))
    }
}

/// True if the definition `written` of a column begins with the type that the catalog calls `known`.
fn is_same_type(written: &[Token], known: &str) -> bool {
    let known = Statement::parse(known, "").tokens;
    parts_of_type(written).is_some_and(|parts| Some(parts) == parts_of_type(&known))
}

/// The name of the type at the beginning of `tokens`, its numbers or values, and whether it is unsigned.
fn parts_of_type(tokens: &[Token]) -> Option<(String, &[Token], bool)> {
    let [Token::Word(word), rest @ ..] = tokens else { return None };
    let name = match word.value.to_lowercase().as_str() {
        "integer" => "int".to_owned(),
        "bool" | "boolean" => "tinyint".to_owned(),
        "numeric" => "decimal".to_owned(),
        other => other.to_owned(),
    };
    let end = if rest.first() == Some(&Token::LParen) {
        rest.iter().position(|token| *token == Token::RParen)? + 1
    } else {
        0
    };
    let is_unsigned = rest.get(end).is_some_and(|token| keyword(token) == UNSIGNED);
    // The number of an integer is only a width for display.
    let arguments = if name.ends_with("int") { &[] } else { &rest[..end] };
    Some((name, arguments, is_unsigned))
}

fn keyword(token: &Token) -> Keyword {
    if let Token::Word(word) = token { word.keyword } else { NoKeyword }
}
