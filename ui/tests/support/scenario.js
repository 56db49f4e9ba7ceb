// The servers and the browser that all tests share.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { launch, newUser } from "./browser.js";
import { OUTPUT, startAll } from "./servers.js";

export const [servers, browser] = await Promise.all([startAll(), launch()]);
after(() => browser.close());

/**
 * `node` may be a function that starts it. Chromium logs each response with an error status; `provokes` matches those
 * that the test asks for.
 */
export function scenario(name, steps, { node = servers.first, provokes, ...options } = {}) {
  test(name, async () => {
    const user = await newUser(browser, typeof node === "function" ? await node() : node, options);
    try {
      await steps(user);
    } catch (error) {
      await user.page.screenshot({ path: `${OUTPUT}/failed-${name.replace(/\W+/g, "-")}.png` });
      user.problems.forEach((problem) => console.log(problem));
      throw error;
    } finally {
      await user.page.close();
    }
    assert.deepEqual(
      user.problems.filter((problem) => !provokes?.test(problem)),
      [],
    );
  });
}
