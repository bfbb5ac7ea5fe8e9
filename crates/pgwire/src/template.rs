//! Translates a query of views to the pipeline's SQL, token by token, so that errors can be traced back to the client's text.
//!
//! Parameters become literals. So do the strings that PostgreSQL reads otherwise than the pipeline, such as `'\x00'` and `'{1,2}'`: drivers
//! that fill in parameters themselves write those.

use crate::error::{Result, SqlError};
use crate::syntax::{Lines, is_word, normal, parameter_index};
use crate::types::{Column, Type};
use crate::value::{Value, text};
use highwater_pgtext::Zone;
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::collections::HashMap;

/// Limit for a query with its parameters filled in.
const SQL_BYTES_MAX: usize = 2 << 20;

const DECIMAL_DIGITS_MAX: usize = 38;

/// A query with slots for values.
pub struct Template {
    /// The segments, each with its position in the client's text.
    segments: Vec<(u64, Segment)>,
}

enum Segment {
    Sql(String),
    Slot(Slot),
}

struct Slot {
    source: Source,
    /// The type that a cast or the context gives it; `unknown` until one does.
    data_type: Type,
    /// `ANY` or `ALL`, if the slot is its array.
    quantifier: Option<String>,
}

enum Source {
    Parameter(usize),
    Literal(String),
    /// The time of the statement. The clock of a pipeline belongs to the rows of a table, and cannot be used everywhere.
    Clock,
}

/// A query for the pipeline.
#[derive(Default)]
pub struct Translation {
    pub sql: String,
    /// The session's time zone, as [`Zone`] prints it.
    pub time_zone: String,
    /// For each segment, its position here and in the client's text.
    positions: Vec<(u64, u64)>,
}

impl Translation {
    /// The position in the client's text for a place in this one.
    pub fn position(&self, line: u64, column: u64) -> u64 {
        let position = Lines::new(&self.sql).position(line, column);
        self.positions.iter().rfind(|(own, _)| *own <= position).map_or(0, |(_, original)| *original)
    }
}

impl Template {
    /// `names` are those of the select list, with none for a wildcard.
    pub fn new(mut tokens: Vec<TokenWithSpan>, names: &[Option<String>]) -> Template {
        number_sort_keys(&mut tokens, names);
        let plain: Vec<&Token> = tokens.iter().map(|token| &token.token).collect();
        let (mut segments, mut index) = (Vec::new(), 0);
        // for each open parenthesis, whether it is that of a CAST
        let mut casts = Vec::new();
        while let Some(token) = tokens.get(index) {
            let previous = index.checked_sub(1).map(|previous| &tokens[previous]);
            if previous.is_some_and(|previous| previous.span.end != token.span.start) {
                segments.push((token.span.start.column, Segment::Sql(" ".to_owned())));
            }
            let previous = previous.map_or(&Token::EOF, |previous| &previous.token);
            match token.token {
                Token::LParen => casts.push(is_word(previous, &["cast"])),
                Token::RParen => _ = casts.pop(),
                _ => {}
            }
            let is_type =
                *previous == Token::DoubleColon || (casts.last() == Some(&true) && is_word(previous, &["as"]));
            let (segment, length) = Segment::read(previous, &plain[index..], is_type);
            segments.push((token.span.start.column, segment));
            // `age(time)` reads the clock, too: it counts up to today
            if is_word(previous, &["age"]) && is_single_argument(&plain[index..]) {
                let today = Slot { source: Source::Clock, data_type: Type::DATE, quantifier: None };
                segments.extend(
                    [Segment::Slot(today), Segment::Sql(",".to_owned())].map(|added| (token.span.start.column, added)),
                );
            }
            index += length;
        }
        Template { segments }
    }

    fn slots(&mut self) -> impl Iterator<Item = &mut Slot> {
        self.segments
            .iter_mut()
            .filter_map(|(_, segment)| if let Segment::Slot(slot) = segment { Some(slot) } else { None })
    }

    /// Gives types to slots and to `parameters` that have none. `infer` returns a column for each placeholder whose type the planner finds.
    pub fn resolve(
        &mut self,
        parameters: &mut [Type],
        infer: impl FnOnce(&Translation) -> Result<Vec<Column>>,
    ) -> Result<()> {
        self.share_types(parameters);
        let mut open = 0;
        let query = self.translate(Zone::UTC, |slot| {
            if slot.data_type != Type::UNKNOWN {
                return slot.fill(parameters, &[], 0, Zone::UTC);
            }
            open += 1;
            Ok(format!(" ${open} "))
        })?;
        if open > 0 {
            let found: HashMap<_, _> =
                infer(&query)?.into_iter().map(|column| (column.name, column.data_type)).collect();
            for (slot, number) in self.slots().filter(|slot| slot.data_type == Type::UNKNOWN).zip(1..) {
                let found = found.get(&format!("${number}")).copied();
                let found = if slot.quantifier.is_some() { found.unwrap_or(Type::TEXT).array() } else { found };
                slot.data_type = found.unwrap_or(Type::UNKNOWN);
            }
            self.share_types(parameters);
        }
        Ok(())
    }

    /// Copies the type between a slot and its parameter, if only one of them has it.
    fn share_types(&mut self, parameters: &mut [Type]) {
        for slot in self.slots() {
            match slot.source {
                Source::Parameter(index) if parameters[index] == Type::UNKNOWN => parameters[index] = slot.data_type,
                Source::Parameter(index) if slot.data_type == Type::UNKNOWN => slot.data_type = parameters[index],
                _ => {}
            }
        }
    }

    /// The query with `values` for its parameters, and NULL for those that are missing.
    pub fn fill(&self, types: &[Type], values: &[Value], now: i64, zone: Zone) -> Result<Translation> {
        self.translate(zone, |slot| slot.fill(types, values, now, zone))
    }

    fn translate(&self, zone: Zone, mut fill: impl FnMut(&Slot) -> Result<String>) -> Result<Translation> {
        let mut query = Translation { time_zone: zone.to_string(), ..Translation::default() };
        let mut next = 1;
        for (position, segment) in &self.segments {
            let sql = match segment {
                Segment::Sql(sql) => sql,
                Segment::Slot(slot) => &fill(slot).map_err(|error| error.at(*position))?,
            };
            query.positions.push((next, *position));
            query.sql.push_str(sql);
            next += sql.chars().count() as u64;
            if query.sql.len() > SQL_BYTES_MAX {
                return Err(SqlError::limit("bytes in a query with its parameters", SQL_BYTES_MAX));
            }
        }
        Ok(query)
    }
}

impl Segment {
    /// The segment at the start of `tokens`, and the number of its tokens.
    fn read(previous: &Token, tokens: &[&Token], is_type: bool) -> (Segment, usize) {
        if let Some((data_type, length)) = read_clock(tokens).filter(|_| !is_word(previous, &["as"])) {
            return (Segment::Slot(Slot { source: Source::Clock, data_type, quantifier: None }), length);
        }
        let is_typed_string = is_word(previous, &["date", "timestamp", "timestamptz", "zone"]);
        if let Some((slot, length)) =
            Slot::read(tokens).filter(|_| !is_typed_string || matches!(tokens[0], Token::Placeholder(_)))
        {
            return (Segment::Slot(slot), length);
        }
        if let Some((name, length)) =
            is_type.then(|| read_type(tokens)).flatten().and_then(|(found, length)| Some((type_name(found)?, length)))
        {
            return (Segment::Sql(name), length);
        }
        let sql = match tokens {
            [schema, Token::Period, ..] if is_word(schema, &["pg_catalog"]) => return (Segment::Sql(String::new()), 2),
            [Token::SingleQuotedString(string), ..] => text::quote(string),
            [Token::Word(word), ..] if word.quote_style.is_some() => format!("\"{}\"", word.value.replace('"', "\"\"")),
            _ => tokens[0].to_string(),
        };
        (Segment::Sql(sql), 1)
    }
}

impl Slot {
    fn read(tokens: &[&Token]) -> Option<(Slot, usize)> {
        match tokens {
            [word, Token::LParen, value, Token::RParen, ..] if is_word(word, &["any", "some", "all"]) => {
                Some((Slot { quantifier: Some(word.to_string()), ..Slot::of(value, Type::UNKNOWN)? }, 4))
            }
            [word, Token::LParen, value, keyword, rest @ ..]
                if is_word(word, &["cast"]) && is_word(keyword, &["as"]) =>
            {
                let (data_type, length) =
                    read_type(rest).filter(|(_, length)| rest.get(*length) == Some(&&Token::RParen))?;
                Some((Slot::of(value, data_type)?, length + 5))
            }
            [value, Token::DoubleColon, rest @ ..] => {
                let (data_type, length) =
                    read_type(rest).map_or((Type::UNKNOWN, 1), |(found, length)| (found, length + 2));
                Some((Slot::of(value, data_type)?, length))
            }
            _ => Some((Slot::of(tokens.first()?, Type::UNKNOWN)?, 1)),
        }
    }

    fn of(token: &Token, data_type: Type) -> Option<Slot> {
        // PostgreSQL ignores the offset from UTC where it expects a type without one
        let has_offset = |string: &str| {
            text::parse(string, Type::TIMESTAMP, Zone::UTC).is_ok()
                && string.bytes().skip(10).any(|byte| b"+-".contains(&byte))
        };
        let source = match token {
            Token::Placeholder(name) => Source::Parameter(parameter_index(name)?),
            Token::SingleQuotedString(string)
                if data_type != Type::UNKNOWN
                    || string.starts_with("\\x")
                    || string.starts_with('{')
                    || has_offset(string) =>
            {
                Source::Literal(string.clone())
            }
            _ => return None,
        };
        Some(Slot { source, data_type, quantifier: None })
    }

    fn fill(&self, types: &[Type], values: &[Value], now: i64, zone: Zone) -> Result<String> {
        let (value, given) = match &self.source {
            Source::Parameter(index) => (values.get(*index).cloned().unwrap_or(Value::Null), types[*index]),
            Source::Clock => (now.into(), Type::TIMESTAMPTZ),
            Source::Literal(string) => (string.as_str().into(), Type::UNKNOWN),
        };
        let sql = match (&value, type_name(self.data_type)) {
            (Value::Text(string), _) => literal(&text::parse(string, self.data_type, zone)?, self.data_type),
            (_, Some(name)) if given != self.data_type => format!("CAST({} AS {name})", literal(&value, given)),
            _ => literal(&value, given),
        };
        // the spaces keep the literal from joining its neighbours
        Ok(self.quantifier.as_ref().map_or_else(|| format!(" {sql} "), |quantifier| format!("{quantifier}({sql})")))
    }
}

/// Replaces the names of outputs in the outermost ORDER BY by their numbers. The pipeline does not call `count(*)` `count`.
fn number_sort_keys(tokens: &mut [TokenWithSpan], names: &[Option<String>]) {
    let (mut depth, mut in_order) = (0, false);
    for index in 0..tokens.len() {
        let (before, TokenWithSpan { token, span }) = (&tokens[index.saturating_sub(1)].token, &tokens[index]);
        depth += i32::from(matches!(token, Token::LParen | Token::LBracket));
        depth -= i32::from(matches!(token, Token::RParen | Token::RBracket));
        let (0, Token::Word(word)) = (depth, token) else { continue };
        in_order |= is_word(before, &["order"]) && is_word(token, &["by"]);
        let starts_key = in_order && (*before == Token::Comma || is_word(before, &["by"]));
        let ends_key = |next: &Token| {
            *next == Token::Comma || is_word(next, &["asc", "desc", "nulls", "limit", "offset", "fetch"])
        };
        if starts_key && tokens.get(index + 1).is_none_or(|next| ends_key(&next.token)) {
            let name = normal(&word.to_ident(*span));
            if let Some(output) = names.iter().map_while(Option::as_ref).position(|known| *known == name) {
                tokens[index].token = Token::Number(format!(" {} ", output + 1), false);
            }
        }
    }
}

/// True if `tokens` begin with parentheses that have no comma directly in them.
fn is_single_argument(tokens: &[&Token]) -> bool {
    let [Token::LParen, rest @ ..] = tokens else { return false };
    let mut depth = 0;
    for token in rest {
        match token {
            Token::RParen | Token::Comma if depth == 0 => return **token == Token::RParen,
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => depth -= 1,
            _ => {}
        }
    }
    false
}

/// The type of the call of the clock at the start of `tokens`, and the number of its tokens.
fn read_clock(tokens: &[&Token]) -> Option<(Type, usize)> {
    let keywords =
        [("current_timestamp", Type::TIMESTAMPTZ), ("localtimestamp", Type::TIMESTAMP), ("current_date", Type::DATE)];
    match tokens {
        [name, Token::LParen, Token::RParen, ..] if is_word(name, &["now"]) => Some((Type::TIMESTAMPTZ, 3)),
        [_, Token::LParen, ..] | [] => None,
        [name, ..] => keywords.into_iter().find(|(known, _)| is_word(name, &[known])).map(|(_, found)| (found, 1)),
    }
}

/// The type at the start of `tokens` and the number of its tokens, unless it has modifiers.
fn read_type(tokens: &[&Token]) -> Option<(Type, usize)> {
    let words: Vec<_> =
        tokens.iter().take(4).take_while(|token| matches!(token, Token::Word(_))).map(ToString::to_string).collect();
    let (found, length) =
        (1..=words.len()).rev().find_map(|length| Some((Type::named(&words[..length].join(" "))?, length)))?;
    match tokens[length..] {
        [Token::LParen, ..] => None,
        [next, ..] if is_word(next, &["unsigned", "with"]) => None,
        [Token::LBracket, Token::RBracket, ..] => Some((found.array()?, length + 2)),
        _ => Some((found, length)),
    }
}

/// The name of `data_type` in the pipeline's SQL, if it has that type.
fn type_name(data_type: Type) -> Option<String> {
    match data_type {
        Type::NUMERIC | Type::JSON | Type::JSONB | Type::UUID => Some(data_type.name()),
        Type::OID => type_name(Type::INT8),
        Type::TEXT | Type::VARCHAR | Type::BPCHAR | Type::NAME => Some("STRING".to_owned()),
        Type::BOOL | Type::INT2 | Type::INT4 | Type::INT8 | Type::FLOAT4 | Type::FLOAT8 | Type::BYTEA => {
            Some(data_type.to_string())
        }
        Type::DATE | Type::TIME | Type::TIMESTAMP | Type::TIMESTAMPTZ | Type::INTERVAL => Some(data_type.name()),
        _ => Some(format!("{}[]", type_name(data_type.element()?)?)),
    }
}

/// `value` in the pipeline's SQL.
fn literal(value: &Value, data_type: Type) -> String {
    let cast = |sql: &str| format!("CAST({sql} AS {})", type_name(data_type).as_deref().unwrap_or("STRING"));
    match value {
        Value::Null => cast("NULL"),
        Value::Bool(value) => value.to_string(),
        Value::Text(string) if matches!(data_type, Type::JSON | Type::JSONB) => cast(&text::quote(string)),
        Value::Text(string) => text::quote(string),
        Value::Bytes(bytes) => format!("X'{}'", hex::encode(bytes)),
        Value::Interval { months, days, micros } => {
            cast(&format!("'{months} months {days} days {micros} microseconds'"))
        }
        Value::Numeric(digits) => {
            let scale = digits.split_once('.').map_or(0, |(_, fraction)| fraction.len());
            match digits.trim_start_matches(['-', '0']).bytes().filter(u8::is_ascii_digit).count().max(1) {
                precision @ ..=DECIMAL_DIGITS_MAX => format!("CAST('{digits}' AS DECIMAL({precision}, {scale}))"),
                _ => format!("CAST('{digits}' AS DOUBLE)"),
            }
        }
        Value::Array(elements) if elements.is_empty() => cast("ARRAY[]"),
        Value::Array(elements) => {
            let element = |value| literal(value, data_type.element().unwrap_or(Type::TEXT));
            format!("ARRAY[{}]", elements.iter().map(element).collect::<Vec<_>>().join(","))
        }
        Value::Int(_) | Value::Float(_) | Value::Alias(..) => {
            cast(&text::quote(&text::format(value, data_type, Zone::UTC)))
        }
    }
}
