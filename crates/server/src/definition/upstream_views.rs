//! The materialized views that a submitted definition may read.

use crate::cluster::record::Name;
use crate::node::Server;
use highwater_core::error::Result;
use highwater_plan::shared_views::ViewShapes;
use std::collections::BTreeMap;

impl Server {
    /// The views of all pipelines, by their qualified names, for a definition with this `text`. Those that are `assumed` for
    /// a pipeline take the place of its present ones.
    pub(crate) fn offered_views(&self, text: &str, assumed: Option<&BTreeMap<String, ViewShapes>>) -> ViewShapes {
        let text = text.to_lowercase().replace(['"', '`'], "");
        let state = self.state();
        let mut offered = assumed.cloned().unwrap_or_default();
        for (name, pipeline) in state.listed() {
            if offered.contains_key(name.as_str()) {
                continue;
            }
            let recorded = pipeline.desired_definition().and_then(|definition| definition.views.clone());
            // An old version may have no record of them. Planning is costly, so only the pipelines that the text may name are planned.
            let may_be_named = || text.contains(&format!("{}.", name.as_str().to_lowercase()));
            let views = recorded.or_else(|| may_be_named().then(|| self.planned_views(name).ok()).flatten());
            offered.extend(views.map(|views| (name.to_string(), views)));
        }
        let qualified = |(name, views): (String, ViewShapes)| {
            views.into_iter().map(move |(view, shape)| (format!("{name}.{view}"), shape))
        };
        offered.into_iter().flat_map(qualified).collect()
    }

    fn planned_views(&self, name: &Name) -> Result<ViewShapes> {
        let (definition, draft) = self.submitted(name, None)?;
        Ok(self.inspect(&draft.placed(name, &definition))?.views)
    }
}
