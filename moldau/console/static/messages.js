// The list of records: the server sends them as they are found, or as they come. A hidden tab closes its stream.
(() => {
  "use strict";
  const ROWS_MAX = 500; // of a live tail
  const state = document.querySelector("[data-stream]");
  const form = document.querySelector("[data-messages]");

  form?.addEventListener("change", (event) => {
    if (event.target.name !== "from") return;
    const at = form.querySelector("[data-at]");
    at.hidden = !["offset", "time"].includes(event.target.value);
    at.querySelector("input").placeholder = event.target.value === "time" ? "2026-01-31T12:00" : "offset";
    if (!at.hidden) at.querySelector("input").focus();
  });
  form?.addEventListener("formdata", (event) => {
    const fields = [...event.formData];
    for (const [name] of fields) event.formData.delete(name);
    for (const [name, value] of fields) if (value !== "") event.formData.append(name, value);
  });
  if (!state) return;

  const body = document.querySelector("[data-rows]");
  const said = state.querySelector("[data-said]");
  const bar = state.querySelector("progress");
  const stop = state.querySelector("[data-stop]");
  const again = state.querySelector("[data-again]");
  const more = document.querySelector("[data-more]");
  const columns = document.querySelector("[data-columns]");
  const width = document.querySelectorAll(".messages thead th").length;
  const shown = new Set(); // a continued search may find records again
  const live = state.dataset.from === "live";
  const number = (value) => value.toLocaleString("en").replaceAll(",", "\u202f");
  let source = null;
  let last = null;
  let lost = false;

  const summary = () => {
    if (!last) return "";
    const found = live ? last.matched : body.querySelectorAll("tr.record").length;
    const parts = [`${number(last.scanned)} read`, `${number(found)} shown`];
    if (last.skipped) parts.push(`${number(last.skipped)} skipped`);
    return `${parts.join(", ")}, ${last.seconds.toFixed(1)} s`;
  };
  const close = (text) => {
    source?.close();
    source = null;
    stop.hidden = true;
    bar.hidden = true;
    if (text !== undefined) said.textContent = [summary(), text].filter(Boolean).join(" · ");
  };
  const open = (after) => {
    if (!live && !after) {
      body.replaceChildren();
      shown.clear();
    }
    last = null;
    stop.hidden = false;
    again.hidden = true;
    more.hidden = true;
    const join = state.dataset.stream.includes("?") ? "&" : "?";
    // A topic of log records opens on its Logs tab, unless the address asks for a list of records.
    const start = location.search ? "" : `${join}logs=1`;
    source = new EventSource(state.dataset.stream + (after ? `${join}after=${after}` : start));
    source.addEventListener("logs", (event) => {
      close();
      location.replace(event.data);
    });
    source.addEventListener("rows", (event) => {
      const rows = document.createElement("tbody");
      rows.innerHTML = event.data;
      for (const row of [...rows.children]) {
        const address = row.querySelector("[data-record]").href;
        if (shown.has(address)) row.remove();
        else if (!live) shown.add(address);
      }
      if (live) {
        for (const row of rows.children) row.classList.add("new");
        body.prepend(...rows.children);
        while (body.children.length > ROWS_MAX) body.lastElementChild.remove();
      } else {
        body.append(...rows.children);
      }
    });
    source.addEventListener("fields", (event) => {
      const offered = new Set([...columns.querySelectorAll("input")].map((each) => each.value));
      for (const [value, title] of JSON.parse(event.data)) {
        if (offered.has(value)) continue;
        const box = Object.assign(document.createElement("input"), { type: "checkbox", name: "column", value });
        box.setAttribute("form", form.id);
        const label = Object.assign(document.createElement("label"), { className: "check" });
        label.append(box, title);
        columns.append(label);
      }
    });
    source.addEventListener("progress", (event) => {
      last = JSON.parse(event.data);
      said.textContent = (live ? "Live · " : "") + summary() + (last.problem ? ` · ${last.problem}` : "");
      bar.hidden = live || !last.share;
      bar.value = last.share;
    });
    source.addEventListener("end", (event) => {
      const end = JSON.parse(event.data);
      close(end.reason);
      again.hidden = !live;
      lost = live;
      more.hidden = !end.after;
      more.dataset.after = Object.entries(end.after || {}).map((each) => each.join(":")).join();
      if (!body.children.length) {
        const text = end.complete ? "There are no records here." : "No records were found.";
        body.innerHTML = `<tr><td colspan="${width}" class="none">${text}</td></tr>`;
      }
    });
    source.onerror = () => {
      close("The connection was closed.");
      again.hidden = false;
      lost = true;
    };
  };
  stop.addEventListener("click", () => {
    close("stopped");
    again.hidden = false;
  });
  // Without a connection the session may have ended: the whole page leads to the login, and back here.
  again.addEventListener("click", () => (lost ? location.reload() : open()));
  more.addEventListener("click", () => open(more.dataset.after));

  let paused = false;
  document.addEventListener("visibilitychange", () => {
    if (document.hidden && source) {
      paused = true;
      close("paused while hidden");
    } else if (!document.hidden && paused) {
      paused = false;
      open();
    }
  });
  addEventListener("pagehide", () => close());
  open();

  // A record opens below its row.
  body.addEventListener("click", (event) => {
    const row = event.target.closest("tr.record");
    if (!row || event.target.closest("[data-literal]")) return;
    if (event.ctrlKey || event.metaKey || event.shiftKey || getSelection().toString()) return;
    event.preventDefault();
    if (row.nextElementSibling?.matches("tr.opened")) {
      row.nextElementSibling.remove();
      return;
    }
    const opened = document.createElement("tr");
    opened.className = "opened";
    const cell = opened.insertCell();
    cell.colSpan = width;
    cell.className = "open";
    cell.textContent = "…";
    row.after(opened);
    htmx.ajax("GET", row.querySelector("[data-record]").href, { target: cell, select: "#record", swap: "innerHTML" });
  });
})();
