// The pipeline map: zoom, dragging, and highlighting of what is upstream and downstream of a node.
// The server draws the map, and console.js refreshes it.
(() => {
  "use strict";

  const ZOOM_MIN = 0.2, ZOOM_MAX = 2, ZOOM_STEP = 1.25;
  const READABLE = 0.75; // the map is not made smaller than this without being asked
  const STALE_S = 12;
  const main = document.querySelector("main");
  const map = () => document.getElementById("map");
  main.classList.add("scripted");

  // The zoom is kept outside the part of the page that is refreshed.
  let zoom = 1;
  let chosen = false;
  const zoomTo = (wanted, x = map().clientWidth / 2, y = map().clientHeight / 2) => {
    const view = map(), { scrollLeft, scrollTop } = view, before = zoom;
    zoom = Math.min(ZOOM_MAX, Math.max(ZOOM_MIN, wanted));
    main.style.setProperty("--zoom", zoom);
    view.scrollTo((scrollLeft + x) * zoom / before - x, (scrollTop + y) * zoom / before - y);
  };
  const fitting = () => {
    const widest = Math.max(...[...map().querySelectorAll(".picture")].map((each) => each.viewBox.baseVal.width));
    return Math.min(1, (map().clientWidth - 2) / widest);
  };
  const fit = () => {
    const wanted = map() && !chosen ? Math.max(READABLE, fitting()) : zoom;
    if (wanted !== zoom) zoomTo(wanted, 0, 0);
  };
  fit();
  addEventListener("resize", fit);

  main.addEventListener("click", (event) => {
    const way = event.target.closest("[data-zoom]")?.dataset.zoom;
    if (!way) return;
    chosen = true;
    if (way === "fit") zoomTo(fitting(), 0, 0);
    else zoomTo(way === "in" ? zoom * ZOOM_STEP : zoom / ZOOM_STEP);
  });
  main.addEventListener("wheel", (event) => {
    if (!(event.ctrlKey || event.metaKey) || !event.target.closest("#map")) return;
    event.preventDefault();
    chosen = true;
    const box = map().getBoundingClientRect();
    const steps = Math.max(-1, Math.min(1, -event.deltaY / 30));
    zoomTo(zoom * ZOOM_STEP ** steps, event.clientX - box.left, event.clientY - box.top);
  }, { passive: false });

  // A mouse drags the background; a finger scrolls anyway.
  main.addEventListener("pointerdown", (event) => {
    const view = event.target.closest("#map");
    if (!view || event.pointerType !== "mouse" || event.button !== 0 || event.target.closest("a")) return;
    if (event.target === view && (event.offsetX >= view.clientWidth || event.offsetY >= view.clientHeight)) return;
    event.preventDefault(); // do not select text
    const x = view.scrollLeft + event.clientX, y = view.scrollTop + event.clientY;
    const drag = (moved) => view.scrollTo(x - moved.clientX, y - moved.clientY);
    view.setPointerCapture(event.pointerId);
    view.addEventListener("pointermove", drag);
    view.addEventListener("lostpointercapture", () => view.removeEventListener("pointermove", drag), { once: true });
  });

  // The wires and the numbers of the nodes that are reached from node `start`, along or against the wires.
  const reached = (wires, start, from, to) => {
    const found = new Set([start]);
    for (const node of found) {
      if (typeof node !== "string") continue;
      for (const wire of wires.filter((each) => !found.has(each) && each[from].includes(node))) {
        for (const each of [wire, ...wire[to]]) found.add(each);
      }
    }
    return found;
  };
  const highlight = () => {
    for (const each of main.querySelectorAll("[data-dimmed]")) delete each.dataset.dimmed;
    const node = main.querySelector(".node:has(a:hover)") || main.querySelector(".node:has(:focus-visible)");
    if (!node) return;
    const nodes = [...node.parentNode.querySelectorAll(".node")];
    const wires = [...node.parentNode.querySelectorAll(".wire")].map((element) => (
      { element, from: element.dataset.from.split(" "), to: element.dataset.to.split(" ") }
    ));
    const start = String(nodes.indexOf(node));
    const lit = new Set([...reached(wires, start, "from", "to"), ...reached(wires, start, "to", "from")]);
    for (const wire of wires) if (!lit.has(wire)) wire.element.dataset.dimmed = "";
    nodes.forEach((each, number) => each.toggleAttribute("data-dimmed", !lit.has(String(number))));
  };
  for (const type of ["pointerover", "pointerleave", "focusin", "focusout"]) main.addEventListener(type, highlight);
  htmx.config.morphIgnore.push("data-dimmed");

  // A map that is no longer refreshed must not look as if records still moved.
  const stale = document.getElementById("map-stale");
  let silentS = 0;
  setInterval(() => {
    if (!document.hidden) silentS += 1;
    stale.hidden = silentS < STALE_S;
  }, 1000);
  document.addEventListener("htmx:after:swap", () => (silentS = 0));

  // When nodes come or go, a refresh reuses elements for other nodes. Keep the keyboard focus on the same node.
  let focused = null;
  document.addEventListener("htmx:before:swap", () => {
    const link = document.activeElement, node = link.closest("[data-node]");
    focused = node && { node: node.dataset.node, href: link.getAttribute("href"), kind: link.className };
  });
  document.addEventListener("htmx:after:swap", () => {
    if (focused) {
      const links = [...main.querySelectorAll(`[data-node="${CSS.escape(focused.node)}"] a`)];
      const alike = links.filter((each) => each.className === focused.kind);
      const link = alike.find((each) => each.getAttribute("href") === focused.href) || alike[0] || links[0];
      (link || map())?.focus({ preventScroll: true });
    }
    fit();
    highlight();
  });
})();
