// The frame around all pages: theme, header, navigation.

import { createTheme, MantineProvider } from "@mantine/core";
import { useWindowEvent } from "@mantine/hooks";
import { Component, useEffect, useState, type ReactNode } from "react";
import { Notice } from "../components/feedback";
import { Icon } from "../components/Icon";
import { usePage } from "../lib/location";
import { useScheme } from "../lib/settings";
import { Header, TITLE } from "./Header";
import { openPage, PAGES, SECTIONS } from "./pages";
import { Shortcuts } from "./Shortcuts";

const small = { defaultProps: { size: "xs" } };
const theme = createTheme({
  primaryColor: "indigo",
  primaryShade: 8,
  defaultRadius: 6,
  respectReducedMotion: true,
  fontFamily: "var(--sans)",
  fontSizes: { xs: "0.8125rem" },
  components: {
    Button: { defaultProps: { size: "xs", variant: "default", fw: 500 } },
    TextInput: small,
    NativeSelect: small,
  },
});

/** An error while rendering costs only that page, not the navigation. */
class ErrorBoundary extends Component<{ children: ReactNode }, { error?: Error }> {
  state: { error?: Error } = {};
  static getDerivedStateFromError = (error: Error) => ({ error });
  render() {
    if (!this.state.error) return this.props.children;
    return (
      <Notice tone="bad" title="This page cannot be shown">
        {this.state.error.message}. This is a bug in Koios. Reload the page, or use the API behind it.
      </Notice>
    );
  }
}

function Navigation({ current, isOpen }: { current: string; isOpen: boolean }) {
  return (
    <nav className="rail" aria-label="Pages" data-open={isOpen}>
      {Object.entries(SECTIONS).map(([section, pages]) => (
        <div key={section}>
          <p>{section}</p>
          {pages.map(({ path, title, icon }) => (
            <a key={path} href={path} aria-current={path === current ? "page" : undefined}>
              <Icon name={icon} />
              {title}
            </a>
          ))}
        </div>
      ))}
      {document.querySelector("meta[name=consoles]") && (
        <a href="consoles/index.html">
          <Icon name="file" />
          Consoles
        </a>
      )}
    </nav>
  );
}

export function App() {
  const path = usePage();
  const page = PAGES.find((page) => page.path === path) ?? PAGES[0];
  const [isMenuOpen, setMenuOpen] = useState(false);
  useEffect(() => {
    document.title = `${page.title} · ${TITLE}`;
  }, [page]);
  useWindowEvent("click", (event) => {
    const url = (event.target as Element).closest?.("a")?.getAttribute("href");
    const isModified = event.ctrlKey || event.metaKey || event.shiftKey || event.altKey;
    if (!url || isModified || !PAGES.some((page) => page.path === url.split("?")[0])) return;
    event.preventDefault();
    setMenuOpen(false);
    openPage(url);
  });
  return (
    <MantineProvider theme={theme} forceColorScheme={useScheme()}>
      <a className="skip" href="#content">
        Skip to the content
      </a>
      <Header isMenuOpen={isMenuOpen} onMenu={() => setMenuOpen(!isMenuOpen)} />
      <div className="frame">
        <Navigation current={page.path} isOpen={isMenuOpen} />
        <main id="content" className="stack" data-page={page.path} tabIndex={-1}>
          <h1>{page.title}</h1>
          <ErrorBoundary key={page.path}>
            <page.View />
          </ErrorBoundary>
          <footer className="row dim">
            {page.api && <a href={`api/v1/${page.api}`}>API behind this page</a>}
            <Shortcuts />
          </footer>
        </main>
      </div>
    </MantineProvider>
  );
}
