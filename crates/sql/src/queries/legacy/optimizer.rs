//! The rules of DataFusion's optimiser that earlier releases used in place of ours.

use crate::queries::plan_passes::opaque_calls::Sharing;
use datafusion_optimizer::{self as o, OptimizerRule};
use highwater_plan::{Old, Rules};
use std::sync::Arc;

type Rule = Arc<dyn OptimizerRule + Send + Sync>;

/// The optimiser's `list` for a query with `rules`. Each of our rules has the name of the one that it replaces.
pub(crate) fn with_old_rules(mut list: Vec<Rule>, rules: Rules) -> Vec<Rule> {
    let originals: [(Old, Rule); 5] = [
        (Old::DataFusionKeys, Arc::new(o::replace_distinct_aggregate::ReplaceDistinctWithAggregate::new())),
        (Old::DataFusionKeys, Arc::new(o::extract_equijoin_predicate::ExtractEquijoinPredicate::new())),
        (Old::DataFusionKeys, Arc::new(o::eliminate_cross_join::EliminateCrossJoin::new())),
        (Old::UnguardedExpressions, Arc::new(o::push_down_filter::PushDownFilter::new())),
        (Old::UnguardedExpressions, Arc::new(Sharing)),
    ];
    for (_, original) in originals.into_iter().filter(|(old, _)| rules.has(*old)) {
        let place = list.iter().position(|rule| rule.name() == original.name());
        list[place.expect("a replacement has the name of its original")] = original;
    }
    if rules.has(Old::DataFusionKeys) {
        list.retain(|rule| rule.name() != "correct_dependencies");
    }
    list
}
