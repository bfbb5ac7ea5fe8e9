// What was typed into the editor outlives the page: one draft for a new pipeline, and one for each pipeline that is changed.

const keyOf = (pipeline) => `highwater.editor.${pipeline ?? ""}`;

/** The fields of the editor as they were left, and the `version` that they began from; null if there is no draft. */
export const loadDraft = (pipeline) => JSON.parse(sessionStorage.getItem(keyOf(pipeline)));

export const saveDraft = (pipeline, { text, kind, name, workers, directory }, version) =>
  sessionStorage.setItem(keyOf(pipeline), JSON.stringify({ fields: { text, kind, name, workers, directory }, version }));

export const dropDraft = (pipeline) => sessionStorage.removeItem(keyOf(pipeline));
