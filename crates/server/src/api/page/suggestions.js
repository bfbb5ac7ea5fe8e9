// What may be written at the cursor of a text of SQL.

import { isComment, isName, lexemesOf, mentioned, relationsOf, sameName, statementsOf, unquoted } from "./declared.js";
import { KEYWORDS, TYPES } from "./sql.js";

/** Words after which a table or a view is named. */
const BEFORE_RELATION = ["FROM", "JOIN", "INTO", "TABLE"];

const isBeforeFrom = (statement) =>
  statement.findLast(({ word }) => word === "SELECT" || word === "FROM")?.word === "SELECT";

const named = (list, name) => list.find((known) => known.name === name);

/** The items with the text `typed` in their name, each name once: first those that begin with it, then those with a later part that does. */
function matching(items, typed) {
  const wanted = typed.toLowerCase();
  const nameOf = ({ name }) => unquoted(name).toLowerCase();
  const begin = items.filter((item) => nameOf(item).startsWith(wanted));
  const have = items.filter((item) => [..."._-"].some((sign) => nameOf(item).includes(sign + wanted)));
  const names = new Set();
  return [...begin, ...have].filter(({ name }) => !names.has(name) && names.add(name));
}

/** The options that a statement has already, by name. */
function optionsGiven(statement) {
  const pairs = statement.flatMap(({ text }, at) =>
    text === "=" && statement[at + 1] ? [[statement[at - 1], statement[at + 1]]] : [],
  );
  return new Map(pairs.map((pair) => pair.map((lexeme) => unquoted(lexeme?.text ?? ""))));
}

/** The options that a table can have, by its connector and its formats. */
function tableOptions(statement, { connectors, formats, table_options }) {
  const given = optionsGiven(statement);
  const connector = named(connectors, given.get("connector"));
  const ofFormats = ["format", "value.format"].flatMap((option) => named(formats, given.get(option))?.options ?? []);
  const columns = relationsOf([statement])[0]?.columns ?? [];
  const forEachColumn = (option) =>
    option.name.includes(".*.")
      ? columns.map(({ name }) => ({ ...option, name: option.name.replace("*", unquoted(name)) }))
      : [option];
  const withFormats = (option) =>
    /(^|\.)format$/.test(option.name) && option.values.length === 0 ? { ...option, values: formats } : option;
  const all = connector ? [...connector.options, ...ofFormats, ...table_options] : [];
  return [
    { name: "connector", about: "what the table reads or writes", values: connectors },
    ...all.flatMap(forEachColumn).map(withFormats),
  ];
}

/** For a string after the lexemes `before` of `statement`: the names of options or settings, or the values of one. */
function inString(statement, before, vocabulary) {
  const isSetting = statement[0].word === "SET";
  const isOption =
    statement[0].word === "CREATE" && before.some(({ word }, at) => word === "WITH" && before[at + 1]?.text === "(");
  if (!isSetting && !isOption) return [];
  const others = statement.filter((_, at) => at !== before.length);
  const options = isSetting ? vocabulary.settings : tableOptions(statement, vocabulary);
  if (before.at(-1).text === "=") {
    const values = named(options, unquoted(before.at(-2).text))?.values ?? [];
    return values
      .map((value) => (typeof value === "string" ? { name: value } : value))
      .map(({ name, about }) => ({ name, about, after: "'" }));
  }
  const given = optionsGiven(others);
  // the rest of a name such as `properties.*` is the user's
  const item = ({ name, about }) =>
    name.endsWith("*") ? { name: name.slice(0, -1), about } : { name, about, after: "' = '" };
  return options.filter(({ name }) => !given.has(name)).map(item);
}

/** For a word after the lexemes `before` of `statement`: columns, tables, views, keywords and functions. */
function inWord(statement, before, typed, relations, { functions }) {
  const columnsOf = ({ name: relation, columns }) =>
    columns.map(({ name, type }) => ({ name, about: `${type ?? "column"} of ${relation}` }));
  const near = mentioned(statement, relations);
  const last = before.at(-1);
  if (last?.text === ".") {
    const owner = before.at(-2)?.text ?? "";
    return near.filter(({ name, alias }) => sameName(name, owner) || sameName(alias ?? name, owner)).flatMap(columnsOf);
  }
  const tables = relations.map(({ name, kind }) => ({ name, about: kind }));
  if (
    BEFORE_RELATION.includes(last?.word) &&
    tables.some(({ name }) => unquoted(name).toLowerCase().startsWith(typed.toLowerCase()))
  )
    return tables;
  const inCase = (word) => (/\p{Ll}/u.test(typed) ? word.toLowerCase() : word);
  const words = [...KEYWORDS, ...TYPES].map((word) => ({
    name: inCase(word),
    about: TYPES.includes(word) ? "type" : "keyword",
  }));
  if (!last) return words;
  // the columns of a query are typed before its FROM
  const columns = (isBeforeFrom(statement) ? relations : near).flatMap(columnsOf);
  return [...columns, ...words, ...tables, ...functions.map(({ name, about }) => ({ name, about, after: "(" }))];
}

/** The statement of `lexemes` that has the character `offset`, and its lexemes before that. */
function statementAt(lexemes, offset) {
  const statement = statementsOf(lexemes)[lexemes.filter(({ text, end }) => text === ";" && end <= offset).length];
  return { statement, before: statement.filter(({ end }) => end <= offset) };
}

function suggestInString(text, cursor, quote, vocabulary) {
  // the rest of a string that is closed already is replaced too, and a name that has its value keeps it
  const [rest = "", equals] = text.slice(cursor).match(/^[\w.*-]*'(?=(\s*=)|[ \t]*(?:[,;)\n]|$))/) ?? [];
  const fit = (item) => (equals && item.after ? { ...item, after: "'" } : item);
  // an open string would take in the options behind it
  const closed = rest ? text : `${text.slice(0, cursor)}'${text.slice(cursor)}`;
  const { statement, before } = statementAt(lexemesOf(closed), quote);
  const typed = text.slice(quote + 1, cursor);
  const items = matching(inString(statement, before, vocabulary), typed).map(fit);
  return { items, start: quote + 1, end: cursor + rest.length, typed, isExpected: true };
}

/**
 * Returns the `items` that may stand at `cursor`, and the range from `start` to `end` that one of them replaces, of which `typed` is before the cursor.
 * An item has a `name`, and may have `about`, and a text to write `after` it. `isExpected` is true where little else can stand.
 * `known` are relations beside those that the text declares.
 */
export function suggest(text, cursor, vocabulary, known = []) {
  const lexemes = lexemesOf(text);
  const touched = lexemes.find(({ start, end }) => start < cursor && cursor <= end);
  if (touched && /^'(?:[^']|'')*$/.test(text.slice(touched.start, cursor)))
    return suggestInString(text, cursor, touched.start, vocabulary);
  if (touched && (isComment(touched) || /^['"`\d]/.test(touched.text)))
    return { items: [], start: cursor, end: cursor, typed: "" };

  const { start, end } = isName(touched) ? touched : { start: cursor, end: cursor };
  const { statement, before } = statementAt(lexemes, start);
  const typed = text.slice(start, cursor);
  const items = inWord(statement, before, typed, [...known, ...relationsOf(statementsOf(lexemes))], vocabulary);
  const fit = (item) => (text[end] === item.after ? { ...item, after: "" } : item);
  return { items: matching(items, typed).map(fit), start, end, typed, isExpected: before.at(-1)?.text === "." };
}
