// The text filter and the state filter above a list. Both are in the address, under the names that Prometheus uses.

import { FilterInput, Toggle } from "../components/inputs";
import { parseFilter } from "../lib/labels";
import { navigate, useParam, useSearch } from "../lib/location";
import { formatCount } from "../lib/units";

/** `states` has the text for each value of the parameter. */
export function useListFilter(parameter: string, states: Record<string, string>) {
  const [text, setText] = useParam("search");
  const chosen = useSearch()
    .getAll(parameter)
    .filter((state) => state in states);
  const toggle = (state: string, on: boolean) => {
    const url = new URL(location.href);
    url.searchParams[on ? "append" : "delete"](parameter, state);
    navigate(url.href, true);
  };
  return {
    matches: parseFilter(text),
    allows: (state = "") => !chosen.length || chosen.includes(state),
    isActive: !!text || chosen.length > 0,
    /** `all` has the state of every item. */
    controls: (all: (string | undefined)[]) => (
      <>
        <FilterInput value={text} onChange={setText} />
        {Object.entries(states).map(([state, title]) => (
          <Toggle key={state} value={chosen.includes(state)} onChange={(on) => toggle(state, on)}>
            {title} {formatCount(all.filter((one) => one === state).length)}
          </Toggle>
        ))}
      </>
    ),
  };
}
