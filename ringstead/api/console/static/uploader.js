// The queue of uploads on a folder's page: choosing and dropping files, progress, pause and resume. See transfer.js.

import { element, refresh, toast } from "./console.js";
import { Transfer } from "./transfer.js";

const FILES_AT_ONCE = 3;
const ROWS_MAX = 8;
const DRAW_MS = 250;
// Rows are shown in this order of states. Each has a note and its buttons.
const STATES = {
  failed: ["", "Retry", "Cancel"],
  exists: ["An object of this name exists.", "Replace", "Skip"],
  sending: ["", "Pause", "Cancel"],
  paused: ["Paused", "Resume", "Cancel"],
  interrupted: ["Interrupted. Choose the file again to resume.", "Choose file", "Cancel"],
  waiting: ["Waiting", "Cancel"],
};

const panel = document.querySelector("#uploader");
const query = new URLSearchParams(location.search);
const bucket = query.get("bucket");
const folder = query.get("key") ?? "";
/** Unfinished uploads by key. */
const items = new Map();
let running = 0;
let doneCount = 0;

const inState = (...states) => [...items.values()].filter((item) => states.includes(item.state));
const visible = (text) =>
  text.replace(/[\p{Cc}\p{Bidi_Control}]/gu, (sign) => {
    const code = sign.charCodeAt(0);
    return code < 32 ? String.fromCharCode(0x2400 + code) : `[U+${code.toString(16).toUpperCase().padStart(4, "0")}]`;
  });

function sizeText(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${(bytes / 1024 ** power).toFixed(power && 1)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

// ---------------------------------------------------------------------------------------------------------------- queue

function add(key, file) {
  if (items.get(key)?.state === "sending") return toast(`${visible(key)} is being uploaded already.`, "warn");
  if (!items.has(key)) items.set(key, { transfer: new Transfer(bucket, key, file.size) });
  Object.assign(items.get(key), { file, state: "waiting" });
}

function advance() {
  for (const item of items.values()) {
    if (running === FILES_AT_ONCE) break;
    if (item.state === "waiting") item.ended = run(item);
  }
}

async function run(item) {
  running++;
  Object.assign(item, { state: "sending", stop: new AbortController(), samples: [] });
  try {
    await item.transfer.send(item.file, item.stop.signal);
    items.delete(item.transfer.key);
    doneCount++;
  } catch (error) {
    item.state = item.stop.signal.aborted ? "paused" : error.status === 412 ? "exists" : "failed";
    item.error = error.message;
  }
  running--;
  advance();
  if (running || !doneCount) return;
  toast(`Uploaded ${doneCount.toLocaleString()} ${doneCount === 1 ? "file" : "files"}`);
  doneCount = 0;
  draw(); // Remove the finished rows first, or the list of objects shifts while the user clicks on it.
  refresh();
}

async function cancel(item) {
  items.delete(item.transfer.key);
  item.stop?.abort();
  await item.ended;
  await item.transfer.discard().catch((error) => toast(error.message, "bad"));
}

function choose(properties, take) {
  const input = element("input", { type: "file", ...properties });
  input.onchange = () => {
    [...input.files].forEach(take);
    advance();
  };
  input.click();
}

const addChosen = (file) => add(folder + (file.webkitRelativePath || file.name), file);
const resume = (item) => (item.state = "waiting");
const COMMANDS = {
  "Upload files": () => choose({ multiple: true }, addChosen),
  "Upload folder": () => choose({ webkitdirectory: true }, addChosen),
  "Choose file": ({ transfer: { key } }) =>
    choose({}, (file) => (`/${key}`.endsWith(`/${file.name}`) ? add(key, file) : toast("This file has another name.", "bad"))),
  Pause: (item) => item.stop.abort(),
  Resume: resume,
  Retry: resume,
  Replace(item) {
    item.transfer.replace = true;
    resume(item);
  },
  Cancel: cancel,
  Skip: cancel,
  "Replace all": () => inState("exists").forEach(COMMANDS.Replace),
  "Skip all": () => inState("exists").forEach(cancel),
  "Retry all": () => inState("failed").forEach(resume),
  "Cancel all": () => items.forEach(cancel),
};

async function addDropped(entry) {
  if (entry.isFile) return add(folder + entry.fullPath.slice(1), await new Promise(entry.file.bind(entry)));
  const reader = entry.createReader();
  const nextBatch = () => new Promise(reader.readEntries.bind(reader));
  for (let batch = await nextBatch(); batch.length; batch = await nextBatch()) {
    for (const child of batch) await addDropped(child);
    advance();
  }
}

// -------------------------------------------------------------------------------------------------------------- drawing

function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/** Buttons are reused, so that the focus stays when Pause becomes Resume. */
function drawButtons(box, labels, item) {
  while (box.children.length > labels.length) box.lastChild.remove();
  for (const [index, label] of labels.entries()) {
    const button = box.children[index] ?? box.appendChild(element("button", { className: "small", item }));
    if (button.dataset.command !== label) button.textContent = button.dataset.command = label;
  }
}

function progressText({ transfer: { sentBytes, size, trouble }, samples }) {
  if (trouble) return `${trouble} Trying again.`;
  samples.push([performance.now(), sentBytes]);
  const [sinceMs, before] = samples.length > 20 ? samples.shift() : samples[0];
  const rate = ((sentBytes - before) * 1000) / (performance.now() - sinceMs);
  const leftS = Math.ceil((size - sentBytes) / rate);
  const speed = ` · ${sizeText(rate)}/s · ${leftS < 100 ? `${leftS} s` : `${Math.round(leftS / 60)} min`} left`;
  return `${sizeText(sentBytes)} of ${sizeText(size)}${rate > 0 ? speed : ""}`;
}

function drawRow(item) {
  const { transfer, state } = item;
  const [text, ...labels] = STATES[state];
  item.row ??= panel.querySelector("template").content.firstElementChild.cloneNode(true);
  const [name, note, bar, buttons] = item.row.children;
  item.row.className = state;
  setText(name, visible(transfer.key));
  setText(note, text || (state === "failed" ? item.error : progressText(item)));
  bar.value = transfer.sentBytes / (transfer.size || 1);
  drawButtons(buttons, labels, item);
  return item.row;
}

function draw() {
  const [list, footer] = panel.querySelectorAll("ul, footer");
  const groups = Object.groupBy(items.values(), (item) => item.state);
  const rows = Object.keys(STATES).flatMap((state) => groups[state] ?? []).slice(0, ROWS_MAX).map(drawRow);
  for (const row of [...list.children]) if (!rows.includes(row)) row.remove();
  list.append(...rows.filter((row) => !row.isConnected));
  footer.hidden = items.size < 2;
  setText(footer.firstElementChild, `${items.size.toLocaleString()} files left`);
  const labels = [groups.exists && "Replace all", groups.exists && "Skip all", groups.failed && "Retry all", "Cancel all"];
  drawButtons(footer.lastElementChild, labels.filter(Boolean));
}

// --------------------------------------------------------------------------------------------------------------- events

function onDrag(event) {
  if (!event.dataTransfer.types.includes("Files")) return;
  event.preventDefault();
  panel.classList.toggle("dragging", event.type === "dragover");
  if (event.type !== "drop") return;
  for (const item of event.dataTransfer.items) {
    const entry = item.webkitGetAsEntry();
    if (entry) addDropped(entry).catch((error) => toast(`${visible(entry.name)}: ${error.message}`, "bad")).then(advance);
    else if (item.kind === "file") addChosen(item.getAsFile());
  }
  advance();
}

if (panel) {
  for (const transfer of Transfer.unfinished(bucket)) items.set(transfer.key, { transfer, state: "interrupted" });
  for (const type of ["dragover", "dragleave", "drop"]) document.addEventListener(type, onDrag);
  panel.addEventListener("click", ({ target }) => {
    if (!target.matches("button")) return;
    COMMANDS[target.dataset.command](target.item);
    advance();
    draw();
  });
  addEventListener("beforeunload", (event) => running && event.preventDefault());
  setInterval(draw, DRAW_MS);
}
