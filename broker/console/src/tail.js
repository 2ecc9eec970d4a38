// Live tail: polls for records newer than those on the page and inserts their rows at the top. The server renders all markup.
const PAUSE_MS = 500;
const ROWS_MAX = 500;

const button = document.getElementById("tail");
const status = document.getElementById("found");
const rows = document.getElementById("records");
let tail = null;

/** Shows the records that arrived since the last call. Returns true if there were more than fit on one page. */
async function update(signal) {
  const response = await fetch(button.dataset.newer, { signal });
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const next = page.getElementById("tail");
  if (!next) throw new Error(page.querySelector("[role=alert]")?.textContent ?? "Load the page again.");
  button.dataset.newer = next.dataset.newer;
  rows.prepend(...page.querySelectorAll("#records > details"));
  while (rows.children.length > ROWS_MAX) rows.lastElementChild.remove();
  return page.querySelector("a[rel=next]") !== null;
}

async function follow(signal) {
  let hasGaps = false;
  while (!signal.aborted) {
    try {
      if (!document.hidden && (await update(signal))) hasGaps = true;
      say(hasGaps ? "Live. Some records are skipped because they arrive too fast." : "Live.");
    } catch (error) {
      if (!signal.aborted) say(`Trying again. ${error.message}`);
    }
    await new Promise((resume) => setTimeout(resume, PAUSE_MS));
  }
}

/** Sets the status only if the text differs, because a screen reader announces every change. */
function say(text) {
  if (status.textContent !== text) status.textContent = text;
}

button.hidden = false;
button.addEventListener("click", () => {
  tail?.abort();
  tail = tail ? null : new AbortController();
  button.ariaPressed = String(tail !== null);
  if (tail) follow(tail.signal);
  else say("Paused.");
});
