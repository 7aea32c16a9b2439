// The copy button takes commands without their prompts and output, and an edit as the file reads afterwards.
for (const code of document.querySelectorAll(".language-console code")) {
  const commands = code.textContent.match(/^\$ (?:.*\\\n)*.*/gm) ?? [];
  code.dataset.copy = commands.map((command) => command.slice(2)).join("\n");
}
for (const code of document.querySelectorAll(".language-diff code")) {
  code.dataset.copy = code.textContent.replace(/^-.*\n/gm, "").replace(/^[ +]/gm, "");
}

// A phone shows the cells of a row below each other, so each needs its column's name.
for (const cell of document.querySelectorAll("article td")) {
  cell.dataset.column = cell.closest("table").rows[0].cells[cell.cellIndex].textContent;
}

// Pictures of the console are too small to read on a phone.
for (const image of document.querySelectorAll("article p > img")) {
  const link = Object.assign(document.createElement("a"), { href: image.src });
  image.replaceWith(link);
  link.append(image);
}
