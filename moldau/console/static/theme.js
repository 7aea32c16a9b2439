// Runs before the page is painted: applies the chosen theme, or the system's.
(() => {
  const chosen = localStorage.getItem("moldau-theme");
  if (chosen === "light" || chosen === "dark") document.documentElement.dataset.theme = chosen;
})();
