// Pages in Chromium. Whatever a page must never do fails the test that opened it: errors on the console, violations of its
// security policy, requests to other hosts.

import { existsSync } from 'node:fs';
import axe from 'axe-core';
import { chromium } from 'playwright-core';

// The first has the same engine without the browser's own windows, and takes half the time.
const INSTALLED = ['/usr/bin/chromium-headless-shell', '/usr/bin/chromium', '/usr/bin/chromium-browser'];
const CHROMIUM = process.env.CHROMIUM ?? INSTALLED.find(existsSync);

export const launch = (...args) => chromium.launch({ executablePath: CHROMIUM, args: ['--no-sandbox', ...args] });

/** What a broker that is killed brings about, and what is refused on purpose; a test names it. */
const NETWORK = /Failed to load resource|net::ERR_/;

/**
 * Opens the page of a broker, signed in as `user`.
 * `isRefused`: the test has the broker refuse something, or be gone, which browsers report on the console; or says
 * by the text and the address which of those reports it expects.
 * `provider`: another site that people may be sent to; the page itself must ask it for nothing.
 */
export async function visit(browser, base, { user = 'guest:guest', isRefused = false, provider, ...options } = {}) {
  const context = await browser.newContext({ viewport: { width: 1360, height: 900 }, locale: 'en-GB', ...options });
  // Generous, for machines that do much else: a wait ends as soon as it can.
  context.setDefaultTimeout(30_000);
  const page = await context.newPage();
  const wrongs = [];
  page.on('console', (message) => {
    const text = message.text();
    const { url } = message.location();
    const isExpected = NETWORK.test(text) && (typeof isRefused === 'function' ? isRefused(text, url) : isRefused);
    if (message.type() === 'error' && !isExpected) wrongs.push(`console: ${text} (${url})`);
  });
  page.on('pageerror', (error) => wrongs.push(`error: ${error.stack}`));
  page.on('request', (request) => {
    const { origin, protocol } = new URL(request.url());
    if (origin === provider && page.mainFrame().url().startsWith(provider)) return;
    if (origin === provider && request.isNavigationRequest()) return;
    if (protocol.startsWith('http') && origin !== new URL(base).origin)
      wrongs.push(`foreign request: ${request.url()}`);
  });
  await page.addInitScript(() => {
    document.addEventListener('securitypolicyviolation', (event) => {
      console.error(`policy: ${event.violatedDirective} ${event.blockedURI}`);
    });
  });
  await page.goto(`${base}/`);
  if (user) {
    const [name, password] = user.split(':');
    await page.getByLabel('User').fill(name);
    await page.getByLabel('Password').fill(password);
    await page.getByRole('button', { name: 'Sign in', exact: true }).click();
    await page.locator('#main').waitFor();
  }
  return {
    page,
    /** Goes to an address behind the `#`. The former page is gone then: nothing on it is taken for a part of the next. */
    async to(address) {
      await page.evaluate(async (address) => {
        const former = location.href;
        location.hash = `#/${address}`;
        if (location.href === former) return;
        await new Promise((resolve) => addEventListener('hashchange', resolve, { once: true }));
      }, address);
    },
    async close() {
      await context.close();
      if (wrongs.length) throw new Error(`the page did what it must not:\n${wrongs.slice(0, 10).join('\n')}`);
    },
  };
}

/** Goes to a page with `g` and its key. The page waits only a moment for the second, so it does not wait for the first. */
export async function goByKeys({ keyboard }, key) {
  await Promise.all([keyboard.down('g'), keyboard.down(key)]);
  for (const pressed of ['g', key]) await keyboard.up(pressed);
}

/** Widths at which the page does not fit. */
export async function tooWide(page, widths = [360, 768, 1360, 2560]) {
  const found = [];
  for (const width of widths) {
    await page.setViewportSize({ width, height: 900 });
    const over = await page.evaluate(async () => {
      // Columns that have no room any more leave after the first frame.
      for (let frame = 0; frame < 3; frame += 1) await new Promise(requestAnimationFrame);
      const main = document.getElementById('main');
      return Math.max(document.documentElement.scrollWidth - innerWidth, main.scrollWidth - main.clientWidth);
    });
    if (over > 0) found.push(`${over} pixels too wide at ${width}`);
    // The content scrolls, and the menu stays.
    const below = await page.evaluate(() => document.documentElement.scrollHeight - innerHeight);
    if (below > 0) found.push(`${below} pixels too long at ${width}`);
  }
  await page.setViewportSize({ width: 1360, height: 900 });
  return found;
}

/** What axe finds on a page that keeps somebody out. */
export async function seriousFindings(page) {
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => globalThis.axe.run({ resultTypes: ['violations'] }));
  return violations
    .filter(({ impact }) => impact === 'serious' || impact === 'critical')
    .map(
      ({ id, nodes }) =>
        `${id}: ${nodes.map((node) => `${node.html.slice(0, 120)} ${node.any[0]?.message ?? ''}`).slice(0, 3)}`,
    );
}
