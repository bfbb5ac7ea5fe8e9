// The server's advice names flags and commands; the page offers its own controls in their place.

import assert from "node:assert/strict";
import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ordersIn } from "./definitions.js";
import { api, folder, hasFocus, open, stop, submit, until } from "./harness.js";

const TOTALS = "CREATE MATERIALIZED VIEW totals AS SELECT who, sum(n) AS spent FROM orders GROUP BY who;";

const write = (file, ...numbers) =>
  writeFileSync(join(folder, file), numbers.map((n) => `{"who":"ann","n":${n}}\n`).join(""));

const assertNoFlags = async (page) =>
  assert.doesNotMatch(await page.locator(".why, .mistakes, #result").allInnerTexts().then(String), /--\w|highwater /);

const shows = (page, value) =>
  page.getByRole("region", { name: "Views" }).getByRole("cell", { name: value, exact: true }).waitFor();

/** Runs `definition` until a checkpoint has its rows, then opens the editor with `changed` in it. */
async function change(name, definition, changed) {
  await submit(name, definition);
  await until(async () => (await api("GET", `pipelines/${name}/live`)).steps.some(({ rows_out }) => rows_out > 0));
  await stop(name);
  await submit(name, definition);
  const page = await open(`#/new/${name}`);
  await page.getByRole("combobox", { name: "Definition" }).fill(changed);
  await page.getByText("No mistakes found.").waitFor();
  return page;
}

const submitVersion = (page) => page.getByRole("button", { name: "Submit the new version" }).click();

/** Clicks the control that an advice offers, and finds the focus on the field that it stands for. */
async function follow(page, control, field) {
  await page.getByRole("button", { name: control, exact: true }).first().waitFor();
  await assertNoFlags(page);
  await page.getByRole("button", { name: control, exact: true }).first().click();
  await until(() => hasFocus(field));
}

test("a query with other keys needs no option", async () => {
  write("dropped.jsonl", 100, 5);
  const before = ordersIn("dropped.jsonl") + TOTALS;
  const page = await change("dropped", before, before.replace("who, sum(n)", "n, count(*)").replace("BY who", "BY n"));
  await submitVersion(page);
  await shows(page, "100");
});

test("a table that names another input", async () => {
  write("staging.jsonl", 1);
  write("production.jsonl", 20, 22);
  const page = await change("moved", ordersIn("staging.jsonl") + TOTALS, ordersIn("production.jsonl") + TOTALS);
  await submitVersion(page);
  await follow(page, "Recompute", page.getByRole("checkbox", { name: "Recompute", checked: true }));
  await submitVersion(page);
  await shows(page, "42");
});

test("a bad record is skipped by a repair, after its effect is shown", async () => {
  write("bad.jsonl", 100, '"five"', 7);
  await api("PUT", "pipelines/bad", { definition: ordersIn("bad.jsonl") + TOTALS });
  const page = await open("#/pipelines/bad");
  await page.getByRole("button", { name: /^Skip record orders:/ }).click();
  await until(() => hasFocus(page.getByRole("textbox", { name: "Skip record" })));
  await assertNoFlags(page);
  await page.getByRole("button", { name: "Show effects" }).click();
  await page.getByRole("list", { name: "Effects" }).getByText("which is lost").waitFor();
  assert.equal((await api("GET", "pipelines/bad")).status, "failed");
  await page.getByRole("button", { name: "Repair", exact: true }).click();
  await shows(page, "107");
});

test("an outdated view is marked until it is recomputed", async () => {
  write("marked.jsonl", 100, 5);
  const before = ordersIn("marked.jsonl") + TOTALS;
  const page = await change("marked", before, before.replace("GROUP BY", "WHERE n > 10 GROUP BY"));
  await api("PUT", "pipelines/marked", {
    definition: before.replace("GROUP BY", "WHERE n > 10 GROUP BY"),
    first_start: { from_now: true },
  });
  await page.goto(page.url().replace(/#.*/, "#/pipelines/marked"));
  const warning = page.getByRole("region", { name: "Outdated results" });
  await warning.getByText('view "totals" holds results of an earlier query').waitFor();
  await page.getByRole("link", { name: "Pipelines" }).click();
  await page.getByRole("row", { name: /^marked.*outdated: totals/ }).getByRole("link").click();
  await warning.getByRole("button", { name: "Recompute" }).click();
  await page.getByRole("checkbox", { name: "Recompute" }).check();
  await submitVersion(page);
  await shows(page, "100");
  await warning.waitFor({ state: "detached" });
});

test("a past that is gone, and a gap in the input of a pipeline that does not run", async () => {
  write("gap.jsonl", 100, 5);
  const before = ordersIn("gap.jsonl") + TOTALS;
  const page = await change("gap", before, `${before} CREATE MATERIALIZED VIEW most AS SELECT max(n) FROM orders;`);
  await stop("gap");
  rmSync(join(folder, "gap.jsonl"));
  await page.getByRole("button", { name: "Dry run" }).click();
  await follow(page, "From now", page.getByRole("checkbox", { name: "From now", checked: true }));

  write("gap.jsonl", 7);
  await page.getByRole("link", { name: "Pipelines" }).click();
  await page.getByRole("link", { name: "gap" }).click();
  await page.getByRole("heading", { name: "gap" }).waitFor();
  await page.getByRole("button", { name: "Start gap" }).click();
  await page.locator(".status.failed").waitFor();
  await follow(page, "Accept gap", page.getByRole("checkbox", { name: "Accept gap", checked: true }));
  await page.getByRole("dialog").getByRole("button", { name: "Start", exact: true }).click();
  await shows(page, "112");
});

test("what a pipeline waits for", async () => {
  write("waits.jsonl", 1);
  const timed = ordersIn("waits.jsonl").replace(
    "n BIGINT",
    "n BIGINT, ts AS to_timestamp_millis(n), WATERMARK FOR ts AS ts",
  );
  await submit(
    "waits",
    `${timed} SELECT count(*) FROM session(orders, ts, INTERVAL '1' HOUR) GROUP BY window_start, window_end;`,
  );
  const page = await open("#/pipelines/waits");
  await page.getByRole("region", { name: "What it waits for" }).getByRole("button", { name: "Drain…" }).click();
  await assertNoFlags(page);
  await page.getByRole("button", { name: "Drain", exact: true }).click();
  await page.locator(".status.finished").waitFor();
});

test("an option that is advised for a running pipeline leads to its field in the editor", async () => {
  write("runs.jsonl", 1);
  await submit("runs", ordersIn("runs.jsonl") + TOTALS);
  const page = await open("#/pipelines/runs");
  // no pipeline of a test is slow for long enough to get this advice
  const why = [
    { cause: "slow_step", text: "it is slow", help: "--from-now helps; so does `highwater submit FILE --workers N`" },
  ];
  await page.route("**/live", async (route) =>
    route.fulfill({ json: { ...(await api("GET", "pipelines/runs/live")), why } }),
  );
  await follow(page, "From now", page.getByRole("checkbox", { name: "From now" }));
  await page.goBack();
  await follow(page, "Workers", page.getByRole("spinbutton", { name: "Workers" }));
  await page.unrouteAll({ behavior: "ignoreErrors" });
});

test("the detail of a cause is listed, and a running pipeline shows the error that it retries", async () => {
  write("retries.jsonl", 1);
  await submit("retries", ordersIn("retries.jsonl") + TOTALS);
  const page = await open("#/");
  const why = [{ cause: "restarting", detail: "retrying", health: "unhealthy", text: "the login is refused" }];
  await page.route("**/retries/live", async (route) =>
    route.fulfill({ json: { ...(await api("GET", "pipelines/retries/live")), why, health: "unhealthy" } }),
  );
  await page.locator(".health.unhealthy", { hasText: "retrying" }).waitFor();
  await page.getByRole("link", { name: "retries" }).click();
  await page.locator(".why", { hasText: "the login is refused" }).waitFor();
  await page.unrouteAll({ behavior: "ignoreErrors" });
});

test("only flags and commands that have a counterpart are replaced, and no name of the user", async () => {
  const cases = {
    "change it back, or pass --allow-dropped-state": "change it back, or choose Allow dropped state",
    "with --reprocess, or with --set inflight_epochs=2": "with Reprocess, or with SET 'inflight_epochs' = '2';",
    "`highwater logs a` shows it; then `highwater start a`": "Output shows it; then Start",
    "`highwater submit FILE --workers N` gives it more": "Workers gives it more",
    "`highwater server node ls` shows them; use the same --store": "Nodes shows them; use the same --store",
    "`highwater stop NAME` stops it there": "highwater stop NAME stops it there",
    'step "a --recompute b" has --recomputed <b>rows</b>': 'step "a --recompute b" has --recomputed <b>rows</b>',
  };
  const page = await open("#/");
  const shown = await page.evaluate(async (texts) => {
    const [{ Advice }, { html, render }] = [await import("/page/advice.js"), await import("/page/dom.js")];
    return texts.map((text) => {
      const place = document.createElement("p");
      render(html`<${Advice} text=${text} />`, place);
      return place.textContent;
    });
  }, Object.keys(cases));
  assert.deepEqual(shown, Object.values(cases));
});
