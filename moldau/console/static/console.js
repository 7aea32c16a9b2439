// Page behaviour beyond htmx: table refresh, filtering while typing, dialogs, the theme and keyboard shortcuts.
// The streams of records are in messages.js.
(() => {
  "use strict";

  const refreshed = new WeakMap(); // not an attribute, which the refresh itself would remove
  const refresh = () => {
    if (document.hidden || document.querySelector("details.ask[open], [form=chosen]:checked")) return;
    const now = Date.now();
    for (const part of document.querySelectorAll("[data-refresh]")) {
      const due = (refreshed.get(part) ?? started) + Number(part.dataset.refresh) * 1000;
      if (now < due) continue;
      refreshed.set(part, now);
      part.dispatchEvent(new CustomEvent("refresh"));
    }
  };
  const started = Date.now();
  setInterval(refresh, 500);
  document.addEventListener("visibilitychange", refresh);

  // Discard a refresh that has failed, or that a filter has overtaken: it would bring back the old filter.
  const asked = new WeakMap();
  const addressOf = (ctx) => ctx.sourceElement.getAttribute("hx-get");
  document.addEventListener("htmx:config:request", ({ detail: { ctx } }) => asked.set(ctx, addressOf(ctx)));
  document.addEventListener("htmx:before:swap", (event) => {
    const { ctx } = event.detail;
    if (!ctx.sourceElement.matches("[data-refresh]")) return;
    if (ctx.response.status !== 200 || asked.get(ctx) !== addressOf(ctx)) event.preventDefault();
  });

  // On a phone the navigation is wider than the window: scroll the current entry into view.
  for (const here of document.querySelectorAll("nav [aria-current]")) {
    const row = here.parentElement;
    row.scrollLeft = here.offsetLeft - (row.clientWidth - here.clientWidth) / 2;
  }

  // A filter changes the address and the live part below it; without a live part the form is sent as always.
  let typing = 0;
  const apply = (form) => {
    const part = document.querySelector("[data-refresh]");
    if (!part) return form.requestSubmit();
    const fields = new URLSearchParams([...new FormData(form)].filter(([, value]) => value !== ""));
    const address = `${location.pathname}${fields.size ? `?${fields}` : ""}`;
    history.replaceState(null, "", address);
    htmx.ajax("GET", address, { target: part, select: `#${part.id}`, swap: "outerMorph" });
  };
  document.addEventListener("input", (event) => {
    const form = event.target.closest("form[data-filter]");
    if (!form) return;
    clearTimeout(typing);
    typing = setTimeout(() => apply(form), event.target.type === "search" ? 150 : 0);
  });
  document.addEventListener("submit", (event) => {
    if (event.target.matches("form[data-filter]") && document.querySelector("[data-refresh]")) {
      event.preventDefault();
      apply(event.target);
    }
  });

  // One dialogue is open at a time, and Escape closes it.
  const close = (ask) => {
    ask.open = false;
    ask.querySelector("summary").focus();
  };
  document.addEventListener("click", (event) => {
    const closing = event.target.closest("[data-close]");
    if (closing) close(closing.closest("details"));
    for (const open of document.querySelectorAll("details.ask[open], details.menu[open]")) {
      if (!open.contains(event.target)) open.open = false;
    }
  });
  document.addEventListener("toggle", (event) => {
    if (event.target.matches("details.ask") && event.target.open) {
      event.target.querySelector("input:not([type=hidden]), select, textarea, .buttons button")?.focus();
    }
  }, true);

  document.addEventListener("click", (event) => {
    if (!event.target.closest("[data-theme-switch]")) return;
    const root = document.documentElement;
    const dark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
    root.dataset.theme = dark ? "light" : "dark";
    localStorage.setItem("moldau-theme", root.dataset.theme);
  });

  document.addEventListener("click", async (event) => {
    const copy = event.target.closest("[data-copy]");
    if (!copy) return;
    const text = JSON.parse(copy.dataset.copy);
    if (navigator.clipboard) {
      await navigator.clipboard.writeText(text);
    } else { // browsers have no clipboard for pages without TLS from another machine
      document.addEventListener("copy", (copying) => {
        copying.clipboardData.setData("text/plain", text);
        copying.preventDefault();
      }, { once: true });
      getSelection().selectAllChildren(copy);
      document.execCommand("copy");
      getSelection().removeAllRanges();
    }
    copy.textContent = "Copied";
    setTimeout(() => (copy.textContent = "Copy"), 1500);
  });

  document.addEventListener("keydown", (event) => {
    if (event.key === "Escape") {
      const open = event.target.closest?.("details.ask[open], details.menu[open]") ||
        document.querySelector("details.ask[open], details.menu[open]");
      if (open) close(open);
    } else if (event.key === "/" && !event.ctrlKey && !event.metaKey && !event.target.matches("input, textarea, select")) {
      const field = document.querySelector("[data-shortcut='/']");
      if (field) {
        event.preventDefault();
        field.focus();
      }
    }
  });
})();
