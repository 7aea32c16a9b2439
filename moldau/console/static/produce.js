// The produce form's buttons that fill a key or value with an example of the schema that is entered beside them.
(() => {
  "use strict";
  document.addEventListener("click", async (event) => {
    const button = event.target.closest("[data-example]");
    if (!button) return;
    const part = button.closest("fieldset");
    const said = part.querySelector("[role=status]");
    const address = new URL(button.dataset.example, location.href);
    address.searchParams.set("schema", part.querySelector("input").value.trim());
    let found;
    try {
      found = await (await fetch(address)).json();
    } catch {
      found = { note: "The example could not be loaded. Reload the page." };
    }
    said.textContent = found.note;
    if (!found.text) return;
    const text = part.querySelector("textarea");
    text.focus();
    text.select();
    // Unlike an assignment, this can be undone.
    if (!document.execCommand("insertText", false, found.text)) text.value = found.text;
    text.setSelectionRange(0, 0);
    text.scrollTop = 0;
  });
})();
