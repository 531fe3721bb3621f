// Drives one page in headless Chromium for browser.rs. Each line of the input is a request, as a JSON array of an
// action and its arguments. Each line of the output is a reply in JSON. The browser ends with the input.

const { execFileSync } = require("node:child_process");
const { createInterface } = require("node:readline");
const { chromium } = require("playwright-core");

async function main() {
  const url = new URL(process.argv[2]);
  const browser = await chromium.launch({
    executablePath: execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim(),
    // With the last option, a test can reach a loopback address by a name that is not localhost.
    args: ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP cache.test 127.0.0.1"],
  });
  const page = await browser.newPage();
  const problems = [];
  page.on("pageerror", (error) => problems.push(`exception: ${error.stack}`));
  page.on("console", (message) => problems.push(`console: ${message.text()}`));
  page.on("request", (request) => {
    if (!request.url().startsWith(`${url.origin}/`)) problems.push(`outside request: ${request.url()}`);
  });
  await page.goto(url.href);

  const actions = {
    evaluate: (expression) => page.evaluate(expression),
    text: (selector) =>
      page
        .locator(selector)
        .filter({ visible: true })
        .allInnerTexts()
        .then((texts) => texts.join("\n")),
    click: (selector) => page.click(selector),
    // The pointer goes to the element also if another one covers it, as the marks of close events do.
    hover: (selector) => page.hover(selector, { force: true }),
    fill: (selector, text) => page.fill(selector, text),
    resize: (width) => page.setViewportSize({ width: Number(width), height: 800 }),
    reduceMotion: () => page.emulateMedia({ reducedMotion: "reduce" }),
    problems: () => problems,
  };
  for await (const line of createInterface({ input: process.stdin })) {
    const [action, ...parameters] = JSON.parse(line);
    console.log(JSON.stringify((await actions[action](...parameters)) ?? null));
  }
  await browser.close();
}

main();
