// A server's screen, by noVNC. On the server's page it asks for a token for each connection, so it comes back after a
// reboot or a move. At /console/vnc it has the one token of its address.

import KeyTable from "/console/novnc/core/input/keysym.js";
import keysyms from "/console/novnc/core/input/keysymdef.js";
import RFB from "/console/novnc/core/rfb.js";

const ATTEMPTS_MAX = 5;
const RETRY_MS = 2000;
const KEY_MS = 15; // An emulated keyboard has a small buffer.
const SHIFTED = /[A-Z~!@#$%^&*()_+{}|:"<>?]/; // On a US keyboard.

const root = document.querySelector("#screen");
const display = root.querySelector(".display");
const button = (name) => root.querySelector(`[name=${name}]`);
let screen = null;
let busy = false;
let attempts = 0;

function say(text, tone) {
  const textContent = text[0].toUpperCase() + text.slice(1);
  Object.assign(root.querySelector("[role=status]"), { textContent, className: `badge ${tone}` });
}

async function newToken() {
  if (!root.dataset.tokens) return new URLSearchParams(location.search).get("token") ?? "";
  const { post } = await import("./console.js");
  return (await post(root.dataset.tokens)).token;
}

/** Show the screen until its connection ends; resolves to the reason. */
async function session() {
  const query = new URLSearchParams({ token: await newToken() });
  const socket = new WebSocket(`${location.origin.replace("http", "ws")}/console/vnc?${query}`);
  screen = Object.assign(new RFB(display, socket), { scaleViewport: true, background: "none" });
  screen.addEventListener("connect", () => {
    attempts = 0;
    say("Connected", "good");
    if (document.activeElement === document.body) screen.focus({ preventScroll: true });
  });
  return new Promise((resolve) => socket.addEventListener("close", ({ reason }) => resolve(reason)));
}

async function connect() {
  if (busy) return;
  if (!root.hasAttribute("data-runs")) {
    attempts = 0;
    return say("The server is not running", "plain");
  }
  button("connect").hidden = attempts < ATTEMPTS_MAX;
  if (attempts++ >= ATTEMPTS_MAX) return;
  busy = true;
  say("Connecting", "busy");
  const reason = await session().catch((error) => error.message);
  say(reason || (root.dataset.tokens ? "Disconnected" : "Disconnected. Ask for a new console URL."), "warn");
  screen = null;
  busy = false;
  if (root.dataset.tokens) setTimeout(connect, RETRY_MS);
}

/** For phones, and for pasting: a text console has no clipboard. */
async function type(text) {
  for (const character of text) {
    const shift = (down) => SHIFTED.test(character) && screen?.sendKey(KeyTable.XK_Shift_L, "ShiftLeft", down);
    shift(true);
    screen?.sendKey(keysyms.lookup(character.codePointAt(0)), null);
    shift(false);
    await new Promise((resolve) => setTimeout(resolve, KEY_MS));
  }
  screen?.sendKey(KeyTable.XK_Return, "Enter");
}

let typing = Promise.resolve();
root.querySelector("form").onsubmit = (event) => {
  event.preventDefault();
  const { value } = event.target.elements[0];
  typing = typing.then(() => type(value));
  event.target.reset();
};

function releaseKeyboard(event) {
  if (!(event.ctrlKey && event.altKey && event.shiftKey)) return;
  event.stopPropagation();
  dispatchEvent(new Event("blur")); // Makes noVNC release the keys that are down.
  button("keyboard").focus();
}

display.addEventListener("keydown", releaseKeyboard, true);
button("keyboard").onclick = () => screen?.focus();
button("interrupt").onclick = () => screen?.sendCtrlAltDel();
button("fullscreen").hidden = !document.fullscreenEnabled;
button("fullscreen").onclick = () => (document.fullscreenElement ? document.exitFullscreen() : root.firstElementChild.requestFullscreen());
button("connect").onclick = () => {
  attempts = 0;
  connect();
};
document.addEventListener("refreshed", connect);
connect();
