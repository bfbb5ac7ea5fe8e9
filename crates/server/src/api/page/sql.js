// The text of a definition with its words coloured.

import { html } from "./dom.js";

export const KEYWORDS = (
  "ALL AND ANY AS ASC BETWEEN BY CASE CAST CREATE CROSS DELETE DESC DESCRIPTOR DISTINCT ELSE EMIT END EXCEPT EXISTS FALSE FILTER FINAL FIRST " +
  "FOR FROM FULL FUNCTION GROUP HAVING IF IN INNER INSERT INTERSECT INTERVAL INTO IS JOIN KEY LANGUAGE LAST LATERAL LEFT LIKE LIMIT " +
  "MATERIALIZED NOT NULL NULLS OF ON OR ORDER OUTER OVER PARTITION PRIMARY RECURSIVE RIGHT ROW ROWS SELECT SET SYSTEM_TIME TABLE TEMPORARY " +
  "THEN TRUE UNION UNNEST UPDATE USING VALUES VIEW WATERMARK WHEN WHERE WITH"
).split(" ");

export const TYPES =
  "ARRAY BIGINT BOOLEAN BYTES DATE DECIMAL DOUBLE FLOAT INT MAP SMALLINT STRING TIME TIMESTAMP TIMESTAMP_LTZ TINYINT VARCHAR".split(
    " ",
  );

const TOKENS = new RegExp(
  [
    String.raw`(?<comment>--.*|/\*[\s\S]*?(?:\*/|$))`,
    String.raw`(?<string>'(?:[^']|'')*'?)`,
    String.raw`(?<keyword>\b(?:${KEYWORDS.join("|")})\b)`,
    String.raw`"(?:[^"]|"")*"?|\w+`,
  ].join("|"),
  "gi",
);

/** The parts of `text`, each with its kind: comment, string, keyword, or none. */
export function tokens(text) {
  const parts = [];
  let end = 0;
  for (const match of text.matchAll(TOKENS)) {
    const kind = Object.keys(match.groups).find((kind) => match.groups[kind]);
    if (!kind) continue;
    if (match.index > end) parts.push({ text: text.slice(end, match.index) });
    parts.push({ kind, text: match[0] });
    end = match.index + match[0].length;
  }
  return [...parts, { text: text.slice(end) }];
}

/** The kind of a definition, by the name of its file. */
export const kindOf = (file = "") => (/\.ya?ml$/.test(file) ? "yaml" : "sql");

/** A definition of either kind; only SQL has colours. */
export const Coloured = ({ text, kind }) =>
  kind === "yaml"
    ? text
    : tokens(text).map(({ kind, text }) => (kind ? html`<span class=${kind}>${text}</span>` : text));
