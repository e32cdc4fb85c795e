// The browser, and the broker that scripts/console was given.

import { chromium } from "playwright-core";

export const SITE = String(process.env.CONSOLE_URL);

export const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  // The name of another site leads to this machine, and no other name leads anywhere.
  args: ["--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
});
