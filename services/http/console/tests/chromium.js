// Launches the browser, and exports the URL of the broker that scripts/console was given.

import { chromium } from "playwright-core";

export const SITE = String(process.env.CONSOLE_URL);

export const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  // Names under .test resolve to this machine, to simulate another site. No other name resolves.
  args: ["--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
});
