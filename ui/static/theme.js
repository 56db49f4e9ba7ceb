// Applies the stored color scheme before the first paint. It is a file because the pages allow no inline script.
try {
  const { theme } = JSON.parse(localStorage.getItem("koios.settings"));
  if (theme === "light" || theme === "dark") document.documentElement.dataset.mantineColorScheme = theme;
} catch {
  // Nothing is stored, so the scheme of the system applies.
}
