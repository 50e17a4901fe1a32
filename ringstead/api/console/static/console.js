// What every page does: live updates, lists, dialogs, actions and the progress of their tasks.
// HTML comes from the server's templates only. Text that is added here is set as text.
// Scripts of single pages import `post`, `refresh`, `toast` and `element`, and may listen for "refreshed" on the document.

import { morph } from "./morph.js";

const ROOT = "/console";
const LIVE_MS = 3000;
const TYPING_MS = 150;
const TOAST_MS = 6000;
const TASK_MS = 700;
const UNREACHABLE = "The console does not answer.";

const main = document.querySelector("main");
const dialog = document.querySelector("dialog");
const tokenOf = (page) => page.querySelector("meta[name=csrf-token]")?.content;
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const clockFormat = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });
const timeFormat = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });

export function element(tag, properties = {}, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

function localize(root) {
  for (const time of root.querySelectorAll("time[datetime]")) {
    time.textContent = timeFormat.format(new Date(time.dateTime));
    time.title = time.dateTime;
  }
  for (const mark of root.querySelectorAll("[data-clock]")) {
    mark.textContent = clockFormat.format(new Date(mark.dataset.clock));
  }
  for (const zone of root.querySelectorAll("[data-time-zone]")) {
    zone.textContent = clockFormat.resolvedOptions().timeZone;
  }
  return root;
}

export const fragment = (html) => localize(element("template", { innerHTML: html }).content);

function debounced(work) {
  let timer;
  return (...values) => {
    clearTimeout(timer);
    timer = setTimeout(work, TYPING_MS, ...values);
  };
}

// ------------------------------------------------------------------------------------------------------------- requests

export async function request(address, options = {}) {
  const headers = { "X-CSRF-Token": tokenOf(document), Accept: "application/json" };
  const response = await fetch(address, { ...options, headers }).catch(() => null);
  const answer = await response?.json().catch(() => null);
  if (response?.ok && answer) return answer;
  if (response?.status === 401) location.reload();
  throw Object.assign(new Error(answer?.error ?? UNREACHABLE), { field: answer?.field, status: response?.status });
}

/** Post to an action or query. Throws an Error with the server's message, `status` and `field`. */
export const post = (address, values = {}) => request(address, { method: "POST", body: new URLSearchParams(values) });

// --------------------------------------------------------------------------------------------------------- live updates

let latestRefresh = 0;
let staleWarning = null;
let actionsBegun = 0;
let actionsEnded = 0;

/** Bring the page up to date. A `background` refresh does not count as activity of the session. */
export async function refresh(background = false) {
  const turn = ++latestRefresh;
  const endedBefore = actionsEnded;
  const options = { headers: background ? { "X-Background": "1" } : {}, signal: AbortSignal.timeout(30000) };
  const response = await fetch(location.href, options).catch(() => null);
  const html = await response?.text().catch(() => "");
  if (turn !== latestRefresh) return;
  const fresh = new DOMParser().parseFromString(html ?? "", "text/html");
  if (tokenOf(fresh) === undefined || response.status >= 500) {
    const reason = fresh.querySelector(".notice strong")?.textContent ?? UNREACHABLE;
    staleWarning ??= toast(`This page is out of date. ${reason}`, "warn");
    return;
  }
  staleWarning?.remove();
  staleWarning = null;
  if (tokenOf(fresh) !== tokenOf(document)) {
    // The session has ended, or another tab has changed the project. But do not reload if an action ran during this
    // refresh: it may only have replaced the session's cookie.
    if (actionsBegun === endedBefore) location.reload();
    return;
  }
  morph(main, localize(fresh.querySelector("main")));
  main.querySelectorAll(".list").forEach(countSelection);
  document.dispatchEvent(new Event("refreshed"));
}

async function keepLive() {
  for (let tookMs = 0; ; ) {
    await pause(Math.max(LIVE_MS, Math.min(10 * tookMs, 30000))); // Expensive pages are asked for less often.
    const began = performance.now();
    if (!document.hidden && !filtering && main.hasAttribute("data-live")) await refresh(true);
    tookMs = performance.now() - began;
  }
}

// ---------------------------------------------------------------------------------------------------------------- lists

const selectedIn = (list) => [...list.querySelectorAll("[data-select]:checked")];

function countSelection(list) {
  const all = list.querySelector("[data-select-all]");
  if (!all) return;
  const count = selectedIn(list).length;
  all.checked = count > 0 && count === list.querySelectorAll("[data-select]").length;
  all.indeterminate = count > 0 && !all.checked;
  list.querySelector("[data-count]").textContent = `${count} selected`;
}

let filtering = false;

// One request at a time: on a long list, one for each key would pile up at the server.
const filter = debounced(async (input) => {
  const name = input.closest(".list").dataset.list;
  const address = new URL(location);
  for (const parameter of ["q", "page", "marker"]) address.searchParams.delete(name + parameter);
  if (input.value) address.searchParams.set(`${name}q`, input.value);
  history.replaceState(null, "", address);
  if (filtering) return;
  filtering = true;
  try {
    for (let shown; shown !== location.href; ) {
      shown = location.href;
      await refresh();
    }
  } finally {
    filtering = false;
  }
});

async function swap(link) {
  const list = link.closest(".list");
  history.pushState(null, "", link.href);
  await refresh();
  if (list?.getBoundingClientRect().top < 0) list.scrollIntoView();
}

// ------------------------------------------------------------------------------------------------------------- messages

/** Show a message. Good news goes away by itself. */
export function toast(text, tone = "good") {
  const close = element("button", { className: "quiet", ariaLabel: "Dismiss", onclick: () => made.remove() }, "×");
  const made = element("div", { className: `toast ${tone}` }, element("span", {}, text), close);
  document.querySelector(".toasts").append(made);
  if (tone === "good") setTimeout(() => made.remove(), TOAST_MS);
  return made;
}

// Reports wait in sessionStorage until they are finished, so they follow the visitor from page to page.
const reports = new Set(JSON.parse(sessionStorage.getItem("reports") ?? "[]"));
const saveReports = () => sessionStorage.setItem("reports", JSON.stringify([...reports]));

async function awaitTask(id, show) {
  for (;;) {
    const task = await post(`${ROOT}/task`, { id }).catch((error) =>
      error.status < 500 ? { state: "failed", error: error.message } : { state: "open", stage: error.message, progress: 0 },
    );
    if (task.state !== "open") return task;
    show(task);
    await pause(TASK_MS);
  }
}

async function follow(report) {
  const { message, tasks } = report;
  let failed = false;
  if (tasks.length) {
    const bar = element("progress", { max: tasks.length, value: 0, ariaLabel: "Progress" });
    const stage = element("span", { ariaHidden: "true" });
    const shown = toast(message, "busy");
    shown.append(element("span", { className: "meter" }, bar, stage));
    for (const [index, { id, subject }] of tasks.entries()) {
      const task = await awaitTask(id, (open) => {
        bar.value = index + open.progress;
        stage.textContent = open.stage_text ?? open.stage;
      });
      if (task.state === "failed") failed = toast(`${subject ?? message} – failed: ${task.error}`, "bad");
    }
    shown.remove();
    refresh(true);
  }
  if (!failed) toast(tasks.length ? `Finished: ${message}` : message);
  reports.delete(report);
  saveReports();
}

function conclude(message, tasks, go) {
  const report = { message, tasks };
  reports.add(report);
  saveReports();
  if (go) {
    latestRefresh++; // A live update that finds the session changed would reload instead.
    main.removeAttribute("data-live");
    return location.assign(go);
  }
  follow(report);
  return refresh();
}

// -------------------------------------------------------------------------------------------------------------- actions

function openDialog(content) {
  dialog.replaceChildren(content);
  if (!dialog.open) dialog.showModal();
  dialog.querySelector("input:not([type=hidden]), select, textarea, [data-close]").focus();
}

/** Show a result until the visitor closes it. */
function showResult(title, ...content) {
  const close = element("button", { className: "primary" }, "Close");
  close.dataset.close = "";
  const header = element("header", {}, element("h2", { id: "dialog-title" }, title));
  const body = element("div", { className: "body" }, ...content);
  openDialog(element("section", {}, header, body, element("footer", {}, close)));
  return new Promise((resolve) => dialog.addEventListener("close", resolve, { once: true }));
}

/** Add a question to the open form, which the visitor then sends again. */
function askInForm(html) {
  const place = dialog.querySelector(".preview");
  place?.replaceChildren(fragment(html));
  place?.querySelector("input").focus();
  place?.scrollIntoView();
}

/** Do what the answer of an action asks for. */
export async function finish(done) {
  if (done.asks) return askInForm(done.html);
  if (done.html) await showResult(done.message, fragment(done.html));
  dialog.close();
  await conclude(done.message, done.task_id === null ? [] : [{ id: done.task_id }], done.go);
}

/** Post an action. Long work comes in rounds, whose messages go to `onProgress`. */
async function perform(address, values, onProgress) {
  if (values.has?.("file")) {
    const { sendFile } = await import("./send-file.js");
    return sendFile(address, values, { csrfToken: tokenOf(document), element, refresh });
  }
  actionsBegun++;
  let done = await post(address, values).finally(() => actionsEnded++);
  while (done.again) {
    onProgress(`${done.message} so far`);
    done = await post(address, [...Object.entries(done.again), ...new URLSearchParams(values)]);
  }
  return done;
}

async function runAll(title, targets, values) {
  dialog.close();
  const shown = toast(title, "busy");
  const tasks = [];
  const failures = [];
  const warnings = [];
  const warn = (event) => event.preventDefault();
  addEventListener("beforeunload", warn);
  for (const [index, { address, subject, box }] of targets.entries()) {
    shown.firstChild.textContent = `${title}: ${index + 1} of ${targets.length}`;
    try {
      if (!address) throw new Error("This action does not apply to it.");
      const done = await perform(address, values, (text) => (shown.firstChild.textContent = text));
      if (done.task_id !== null) tasks.push({ id: done.task_id, subject });
      if (done.warning) warnings.push(element("p", {}, `${subject}: ${done.warning}.`));
      box.checked = false;
    } catch (error) {
      failures.push(element("p", { className: "error" }, `${subject}: ${error.message}`));
    }
  }
  removeEventListener("beforeunload", warn);
  shown.remove();
  if (failures.length) showResult(`${title}: ${failures.length} of ${targets.length} failed`, ...failures, ...warnings);
  else if (warnings.length) showResult(title, ...warnings);
  const count = targets.length - failures.length;
  if (count) await conclude(`${title}: ${count} of ${targets.length}`, tasks);
}

/** Let `work` handle a form's values, and show its error in the form. */
export function onSubmit(form, work) {
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const button = event.submitter ?? form.querySelector("[type=submit]");
    const message = form.querySelector(".error");
    form.querySelector("[aria-invalid]")?.removeAttribute("aria-invalid");
    message.textContent = "";
    button.disabled = true;
    try {
      await work(new FormData(form), button);
    } catch (error) {
      message.textContent = error.message;
      if (!form.checkVisibility()) toast(error.message, "bad");
      const input = form.querySelector(`[name="${CSS.escape(error.field ?? "")}"]`);
      input?.closest("details")?.setAttribute("open", "");
      input?.setAttribute("aria-invalid", "true");
      input?.focus();
    } finally {
      button.disabled = false;
    }
  });
}

function keepPreview(form) {
  let latest = 0;
  const update = async () => {
    const turn = ++latest;
    const content = await post(form.dataset.preview, new FormData(form)).then(
      (answer) => fragment(answer.html),
      (error) => element("p", { className: "muted" }, error.message),
    );
    if (turn === latest) form.querySelector(".preview").replaceChildren(content);
  };
  form.addEventListener("input", debounced(update));
  update();
}

/** Ask for the form of a button's action, if it has one, and give the values to `run`. */
async function begin(button, subjects, run) {
  if (!button.hasAttribute("aria-haspopup")) return run({});
  const form = fragment((await request(button.dataset.action)).html).querySelector("form");
  const more = subjects.length > 5 ? ` and ${subjects.length - 5} more` : "";
  form.querySelector("[data-subjects]").textContent = subjects.slice(0, 5).join(", ") + more;
  onSubmit(form, run);
  openDialog(form);
  if (form.dataset.preview) keepPreview(form);
  whenOpen.get(button.dataset.action)?.(form);
}

/** By an action's address: what a page's script does with the form once it is shown. */
export const whenOpen = new Map();

/** By an action's address: what a page's script does with the form's values before they are posted. */
export const beforePost = new Map();

function act(button) {
  button.closest(".menu")?.hidePopover();
  const { action, subject } = button.dataset; // A live update may change the button while the form is open.
  return begin(button, [subject ?? ""], async (values) => {
    await beforePost.get(action)?.(values);
    const note = dialog.querySelector(".preview");
    const onProgress = (text) => {
      if (note && !note.isConnected) throw new Error(`Stopped. ${text}.`);
      note?.replaceChildren(text);
    };
    await finish(await perform(action, values, onProgress));
  });
}

function actOnSelection(bulk) {
  const targets = selectedIn(bulk.closest(".list")).map((box) => {
    const button = box.closest("tr").querySelector(`[data-action^="${bulk.dataset.bulk}?"]`);
    return { box, button, address: button?.dataset.action, subject: box.dataset.select };
  });
  const first = targets.find((target) => target.button);
  if (!first) throw new Error(`${bulk.textContent} applies to none of the selected items.`);
  const subjects = targets.map((target) => target.subject);
  return begin(first.button, subjects, (values) => runAll(bulk.textContent, targets, values));
}

async function copy(button) {
  getSelection().selectAllChildren(button.previousElementSibling);
  // Without HTTPS there is no navigator.clipboard.
  if (navigator.clipboard) await navigator.clipboard.writeText(button.dataset.copy);
  else if (!document.execCommand("copy")) return;
  button.textContent = "Copied";
}

function placeMenu(menu) {
  const opener = document.querySelector(`[popovertarget="${menu.id}"]`).getBoundingClientRect();
  const below = opener.bottom + menu.offsetHeight + 8 < innerHeight;
  menu.style.top = `${below ? opener.bottom + 4 : Math.max(8, opener.top - menu.offsetHeight - 4)}px`;
  menu.style.left = `${Math.max(8, opener.right - menu.offsetWidth)}px`;
}

// --------------------------------------------------------------------------------------------------------------- events

const CLICKS = { action: act, bulk: actOnSelection, swap, copy, close: () => dialog.close() };
const working = new WeakSet();

document.addEventListener("click", async (event) => {
  const target = event.target.closest("a, button");
  const name = Object.keys(CLICKS).find((key) => target?.dataset[key] !== undefined);
  if (!name || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  if (working.has(target)) return;
  working.add(target);
  try {
    await CLICKS[name](target);
  } catch (error) {
    toast(error.message, "bad");
  } finally {
    working.delete(target);
  }
});

main.addEventListener("input", ({ target }) => {
  const list = target.closest(".list");
  if (target.matches("[data-filter]")) filter(target);
  if (target.matches("[data-select-all]")) {
    for (const box of list.querySelectorAll("[data-select]")) box.checked = target.checked;
  }
  if (list) countSelection(list);
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input, textarea, select, canvas")) return;
  const input = main.querySelector("[data-filter]");
  if (input) event.preventDefault();
  input?.focus();
});

document.addEventListener(
  "beforetoggle",
  ({ target, newState }) => newState === "open" && target.matches(".menu") && requestAnimationFrame(() => placeMenu(target)),
  true,
);
dialog.addEventListener("close", () => dialog.open || dialog.replaceChildren());
addEventListener("popstate", () => refresh());

localize(document);
if (document.body.matches(".inside")) reports.forEach(follow);
else sessionStorage.removeItem("reports");
keepLive();
