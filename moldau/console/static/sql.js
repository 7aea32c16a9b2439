// The SQL page: sends the query, and shows its events (see sql/messages.py). Values enter the page only as text.
(() => {
  "use strict";

  const PAGE_ROWS = 100;
  const ADDRESS_MAX = 6000; // proxies reject longer URLs
  const [form, cancel, status, progress, failure, section, table] =
    ["query", "cancel", "status", "progress", "failure", "result", "rows"].map((id) => document.getElementById(id));
  const editor = form.elements.q;
  const bar = document.querySelector("progress");
  const pager = section.querySelector(".pager");
  let running = null;
  let result = null;
  let firstRow = 0;

  const number = (value) => value.toLocaleString("en").replaceAll(",", "\u202f");
  const counted = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
  const element = (tag, className, ...children) => {
    const created = Object.assign(document.createElement(tag), { className });
    created.append(...children);
    return created;
  };

  const cell = (text, index) => {
    const alignment = result.columns[index].is_number ? "n" : "";
    if (text === null) return element("td", `${alignment} null`, "NULL");
    return element("td", alignment, alignment ? text : element("div", text.includes("\n") ? "lines" : "", text));
  };
  const heading = ({ name, type, is_number }) =>
    Object.assign(element("th", is_number ? "n" : "", name, element("small", "", type)), { scope: "col", title: type });

  const showRows = (first) => {
    firstRow = first;
    const rows = result.rows.slice(first, first + PAGE_ROWS);
    table.tBodies[0].replaceChildren(...rows.map((row) => element("tr", "", ...row.map(cell))));
    const [previous, range, next] = pager.children;
    pager.hidden = result.rows.length <= PAGE_ROWS;
    previous.disabled = first === 0;
    next.disabled = first + PAGE_ROWS >= result.rows.length;
    range.textContent = `${number(first + 1)}–${number(first + rows.length)} of ${number(result.rows.length)}`;
  };

  const showResult = (seconds) => {
    status.textContent = `${counted(result.rows.length, "row")} in ${seconds.toFixed(1)} s; ${counted(result.records, "record")} read.`;
    document.getElementById("notices").replaceChildren(...result.notices.map((text) => element("p", "notice warn", text)));
    table.tHead.rows[0].replaceChildren(...result.columns.map(heading));
    showRows(0);
    section.hidden = false;
    document.getElementById("chart").dispatchEvent(new CustomEvent("series", { detail: result.chart }));
    document.getElementById("bars").dispatchEvent(new CustomEvent("result", { detail: result }));
  };

  const showProgress = ({ records, total }) => {
    if (total) bar.value = records / total;
    else bar.removeAttribute("value");
    progress.textContent = records ? `${counted(records, "record")} read` : "";
  };

  const fetchResult = async (text, signal) => {
    const body = new URLSearchParams({ csrf: form.elements.csrf.value, q: text });
    const response = await fetch(form.action, { method: "POST", body, signal });
    if (response.redirected || response.status === 403) throw new Error("Your session has ended. Reload the page.");
    if (!response.ok) {
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      throw new Error(page.querySelector("main .notice")?.textContent ?? `The console responded with status ${response.status}.`);
    }
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let pending = "";
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
      const lines = chunk.value.split("\n");
      lines[0] = pending + lines[0];
      pending = lines.pop();
      for (const event of lines.map((line) => JSON.parse(line))) {
        if (event.type === "result") return event;
        if (event.type === "failure") throw new Error(event.message);
        showProgress(event);
      }
    }
    throw new Error("The connection to the console was lost. Run the query again.");
  };

  // Ends the running query, if any, and clears its output.
  const reset = (text, next = null) => {
    running?.abort();
    running = next;
    status.textContent = text;
    section.hidden = failure.hidden = true;
    cancel.disabled = bar.hidden = !next;
    showProgress({});
  };

  const run = async (text) => {
    const own = new AbortController();
    const began = performance.now();
    reset("Running…", own);
    try {
      result = await fetchResult(text, own.signal);
      running = null;
      reset("");
      showResult((performance.now() - began) / 1000);
    } catch (error) {
      if (own.signal.aborted) return;
      running = null;
      reset("");
      failure.textContent = error instanceof TypeError ? "The console cannot be reached. Run the query again." : error.message;
      failure.hidden = false;
    }
  };

  // The browser's history is the history of queries.
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    const search = `?${new URLSearchParams({ q: editor.value })}`;
    if (history.state !== editor.value) history.pushState(editor.value, "", search.length > ADDRESS_MAX ? location.pathname : search);
    run(editor.value.slice(editor.selectionStart, editor.selectionEnd).trim() || editor.value);
  });
  addEventListener("popstate", ({ state }) => {
    if (location.hash && state === null) return; // the link that skips to the content
    editor.value = state ?? new URLSearchParams(location.search).get("q") ?? "";
    reset("");
  });
  editor.value = history.state ?? editor.value;

  editor.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    form.requestSubmit();
  });
  cancel.addEventListener("click", () => {
    reset("The query was cancelled.");
    editor.focus();
  });
  pager.addEventListener("click", ({ target }) => {
    if (!target.dataset.step) return;
    showRows(firstRow + PAGE_ROWS * Number(target.dataset.step));
    table.scrollIntoView();
  });

  // A click on a table shows its first rows. If the user has typed a query, it inserts the table's name instead.
  const sources = document.querySelector(".sources");
  const buttons = [...sources.querySelectorAll("[data-source]")];
  const preview = (button) => `SELECT * FROM ${button.dataset.source} LIMIT 100`;
  sources.addEventListener("click", ({ target }) => {
    if (!target.dataset.source) return;
    if (!editor.value.trim() || buttons.some((button) => preview(button) === editor.value)) {
      editor.value = preview(target);
      form.requestSubmit();
    } else {
      editor.setRangeText(target.dataset.source, editor.selectionStart, editor.selectionEnd, "end");
      editor.focus();
    }
  });
  sources.addEventListener("input", ({ target }) => {
    for (const button of buttons) button.hidden = !button.textContent.toLowerCase().includes(target.value.toLowerCase());
  });
})();
