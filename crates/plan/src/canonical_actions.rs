//! The parameters of operators. Lineages and state descriptors are both composed of these.

use crate::canonical::{Encoder, Scope, named_columns, node, optional, unordered};
use crate::{
    EarliestStep, End, Grouping, JoinCondition, JoinKind, JoinScope, JoinStep, Lateness, Matching, Navigation,
    RangeCondition, Ranking, Reading, Skip, SortColumn, Step, TopStep, WindowShape, Windows,
};
use highwater_core::time::Micros;

/// The time zone of the windows of `step`, by its name in the IANA database or its offset.
pub(crate) fn zone(step: &Step) -> String {
    optional(step.zone.map(|zone| zone.0))
}

impl Scope<'_> {
    pub fn order(self, order: &[SortColumn]) -> String {
        let sort = |sort: &SortColumn| format!("{} {} {}", self.column(sort.column), sort.descending, sort.nulls_first);
        node("order", order.iter().map(sort))
    }

    pub fn windows(self, time: usize, windows: Windows) -> String {
        let Windows { shape, size, slide, offset } = windows;
        let shape = match shape {
            WindowShape::Hop => "hop",
            WindowShape::Cumulate => "cumulate",
        };
        node(shape, [self.column(time), format!("{size} {slide} {offset}")])
    }

    /// Windows whose bounds are in the columns `start` and `end`.
    pub fn bounds(self, start: usize, end: usize) -> String {
        node("bounds", [self.column(start), self.column(end)])
    }

    pub fn sessions(self, time: usize, gap: Micros, keys: &[usize]) -> String {
        node("sessions", [self.column(time), gap.to_string(), self.key(keys)])
    }

    /// A span of the event time in column `time`.
    pub fn within(self, time: usize, span: Micros) -> String {
        node("within", [self.column(time), span.to_string()])
    }

    /// The windows of a GROUP BY; empty without any.
    pub fn grouping(self, grouping: Grouping) -> String {
        match grouping {
            Grouping::Windowed { time, windows } => self.windows(time, windows),
            Grouping::Attached { start, end } => self.bounds(start, end),
            Grouping::Session { time, gap } => self.sessions(time, gap, &[]),
            Grouping::Final | Grouping::Updating => String::new(),
        }
    }

    pub fn lateness(self, lateness: &Lateness) -> String {
        match lateness {
            Lateness::Windows { time, windows } => self.windows(*time, *windows),
            Lateness::Sessions { time, gap, keys } => self.sessions(*time, *gap, keys),
        }
    }

    pub fn first_rows(self, keys: &[usize], order: &[SortColumn], skip: usize, limit: Option<usize>) -> String {
        node("first rows", [self.key(keys), self.order(order), skip.to_string(), optional(limit)])
    }

    pub fn top(self, top: &TopStep) -> String {
        let TopStep { keys, order, skip, limit, numbered: _ } = top;
        self.first_rows(keys, order, *skip, Some(*limit))
    }

    pub fn ranking(self, ranking: &Ranking) -> String {
        let Ranking { start, end, keys, order, limit } = ranking;
        node("ranking", [self.bounds(*start, *end), self.first_rows(keys, order, 0, *limit)])
    }

    /// The length of the time to live is left out, so that it can be changed.
    pub fn earliest(self, earliest: &EarliestStep) -> String {
        let EarliestStep { keys, order, limit, time, ttl, unshifted_time: _ } = earliest;
        let [time, expiry] = [*time, ttl.map(|ttl| ttl.time)].map(|time| optional(time.map(|time| self.column(time))));
        node("earliest", [self.first_rows(keys, order, 0, Some(*limit)), time, expiry])
    }
}

impl Encoder {
    /// Encodes `join` as input `side` sees it, so that the result follows that input if the sides are swapped.
    pub fn join(&mut self, join: &JoinStep, side: usize, inputs: [Scope; 2]) -> String {
        let JoinStep { kind, scope, sides, condition, nulls_equal } = join;
        let own = inputs[side];
        let role = match kind {
            JoinKind::Inner | JoinKind::Left | JoinKind::Right | JoinKind::Full => format!("pairs {}", kind.pads(side)),
            JoinKind::Semi => format!("semi {side}"),
            JoinKind::Anti => format!("anti {side}"),
            JoinKind::Mark => format!("mark {side}"),
            JoinKind::Common => format!("intersect {side}"),
            JoinKind::Excess => format!("except {side}"),
        };
        let scope = match scope {
            JoinScope::InWindows(windows) => own.bounds(windows[side].start, windows[side].end),
            JoinScope::WithTable { table } => format!("table {}", *table == side),
            JoinScope::AsOf(as_of) => format!("as of {side} {} {}", own.column(as_of.times[side]), as_of.before),
            JoinScope::Interval(bounds) => own.within(bounds.times[side], *bounds.partners(side, 0).end()),
            JoinScope::Always => "always".to_owned(),
            JoinScope::Remembered => "remembered".to_owned(),
        };
        let pairs = sides[side].keys.iter().zip(&sides[1 - side].keys);
        let pairs = pairs.map(|(key, other)| node("pair", [own.column(*key), inputs[1 - side].column(*other)]));
        let condition = self.join_condition(condition.as_ref(), side, inputs);
        node("join", [role, scope, unordered("keys", pairs), condition, nulls_equal.to_string()])
    }

    /// Encodes `condition` as input `side` sees it.
    pub fn join_condition(&mut self, condition: Option<&JoinCondition>, side: usize, inputs: [Scope; 2]) -> String {
        let Some(JoinCondition { reads, schema, expr }) = condition else { return String::new() };
        let read = |&(input, column): &(usize, usize)| {
            node(if input == side { "own" } else { "other" }, [inputs[input].column(column)])
        };
        self.expr(expr, Scope { columns: &Vec::from_iter(reads.iter().map(read)), schema })
    }

    /// Encodes the condition of a temporal filter over `rows`.
    pub fn range(&mut self, condition: &RangeCondition, rows: Scope) -> String {
        let RangeCondition { value, bounds, exempt } = condition;
        let schema = RangeCondition::clock_schema();
        let clock = Scope { columns: &named_columns(&schema), schema: &schema };
        let bounds = bounds.iter().map(|(comparison, bound)| node(comparison.symbol(), [self.expr(bound, clock)]));
        let bounds = unordered("bounds", bounds);
        node("range", [bounds, self.expr(value, rows), optional(exempt.as_ref().map(|exempt| self.expr(exempt, rows)))])
    }

    /// Encodes all that decides the matches of a pattern, which its measures do not.
    pub fn pattern(&mut self, matching: &Matching, scope: Scope) -> String {
        let Matching { keys, time, order, pattern, within, skip, measures: _ } = matching;
        let skip = match skip {
            Skip::PastLastRow => "past last row".to_owned(),
            Skip::ToNextRow => "to next row".to_owned(),
            Skip::To(end, variable) => format!("to {} {variable}", tag_of_end(*end)),
        };
        let mut operands = vec![scope.key(keys), scope.column(*time), scope.order(order), optional(*within), skip];
        for variable in pattern {
            let quantifier = format!("{} {} {}", variable.min, optional(variable.max), variable.greedy);
            let condition = variable.condition.iter().flat_map(|condition| self.navigation(condition, scope));
            operands.push(node(&quantifier, condition));
        }
        node("pattern", operands)
    }

    /// Encodes each value of `navigation`.
    pub fn navigation(&mut self, navigation: &Navigation, scope: Scope) -> Vec<String> {
        let mut columns = scope.columns.to_vec();
        columns.extend(navigation.reads.iter().map(|reading| match reading {
            Reading::Row { variable, from, offset, value } => {
                node(tag_of_end(*from), [optional(*variable), offset.to_string(), self.expr(value, scope)])
            }
            Reading::Aggregate { variable, call } => node("rows", [optional(*variable), self.aggregate(call, scope)]),
            Reading::Rowtime => "rowtime".to_owned(),
        }));
        let scope = Scope { columns: &columns, schema: &navigation.schema };
        navigation.values.iter().map(|value| self.expr(value, scope)).collect()
    }
}

fn tag_of_end(end: End) -> &'static str {
    match end {
        End::First => "first",
        End::Last => "last",
    }
}
