// The lists of pipelines and of nodes.

import assert from "node:assert/strict";
import { appendFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { MARKUP, ordersIn } from "./definitions.js";
import { api, folder, hasFocus, open, server, startServer, stop, submit, tabTo, until } from "./harness.js";

test("pipelines are found by name and status, and the address keeps the search", async () => {
  appendFileSync(join(folder, "bad.jsonl"), "no JSON\nnor this\n");
  await submit(
    "orders-eu",
    `${ordersIn("bad.jsonl").replace("'format'", "'on_error' = 'skip', 'format'")} SELECT * FROM orders;`,
  );
  await submit("orders-us", MARKUP);
  await submit("left", MARKUP);
  await stop("orders-us");
  const page = await open("#/");
  const lists = (...names) =>
    until(async () => String(await page.getByRole("rowheader").allInnerTexts()) === String(names));
  await lists("left", "orders-eu", "orders-us");
  await page.getByRole("row", { name: "orders-eu" }).locator("[data-name=Bad]").getByText("2").waitFor();

  await page.keyboard.press("/");
  assert.ok(await hasFocus(page.getByRole("searchbox")));
  await page.keyboard.type("ORD");
  await lists("orders-eu", "orders-us");
  await page.getByRole("combobox", { name: "Status" }).selectOption("stopped");
  await lists("orders-us");
  assert.equal(new URL(page.url()).hash, "#/?name=ORD&status=stopped");
  await page.reload();
  await lists("orders-us");
  await page.getByRole("searchbox").fill("a/b?");
  await page.getByRole("link", { name: "Show all" }).click();
  await lists("left", "orders-eu", "orders-us");
  assert.equal(await page.getByRole("searchbox").inputValue(), "");
  await api("DELETE", "pipelines/orders-eu");
  await api("DELETE", "pipelines/orders-us");
});

test("a node is drained after a question, if another one can take its pipelines", async () => {
  await submit("left", MARKUP);
  const page = await open("#/");
  await page.getByRole("link", { name: "Nodes" }).click();
  const node = (name) => page.getByRole("row").filter({ has: page.getByRole("rowheader", { name }) });
  await node("one").getByRole("link", { name: "left" }).waitFor();
  await tabTo(page, page.getByRole("button", { name: "Drain… one" }));
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Drain", exact: true }).click();
  await page.getByRole("alert").getByText("no other node could take the pipelines").waitFor();
  await page.keyboard.press("Escape");

  await startServer("two");
  await node("two").locator(".status.ready").waitFor();
  await page.getByRole("button", { name: "Drain… one" }).click();
  await page.getByRole("button", { name: "Drain", exact: true }).click();
  await node("one").locator(".status.drained").waitFor();
  await node("two").getByRole("link", { name: "left" }).waitFor();
});

test("without its server the page says so, and shows nothing old as new", async () => {
  await submit("left", MARKUP);
  const page = await open("#/");
  await page.locator(".status.running").waitFor();
  server.process.kill("SIGKILL");
  await page.getByRole("alert").getByText("The server has not answered").waitFor();
  assert.equal(await page.locator(".status").innerText(), "unknown");
  assert.ok(await page.getByRole("button", { name: "Stop left" }).isDisabled());
});
