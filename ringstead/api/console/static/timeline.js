// The timeline of restorable moments. The text field holds the choice, and the slider and the button follow it.
// An empty field is the latest moment. Listeners are on `main`, because a live update can add the timeline.

const KEYS_S = { ArrowLeft: -60, ArrowDown: -60, ArrowRight: 60, ArrowUp: 60, PageDown: -3600, PageUp: 3600 };
const MOMENT = /^(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d(?::\d\d(?:\.\d+)?)?))? ?(?:UTC|GMT|Z|([+-]\d\d):?(\d\d)?)?$/i;
const localFormat = new Intl.DateTimeFormat(undefined, { dateStyle: "full", timeStyle: "long" });
const main = document.querySelector("main");
const part = (selector) => main.querySelector(`.timeline ${selector}`);
const textOf = (seconds) => new Date(1000 * seconds).toISOString().slice(0, 19).replace("T", " ");

function secondsOf(text) {
  const [, day, time = "00:00", hours = "+00", minutes = "00"] = MOMENT.exec(text) ?? [];
  return Date.parse(`${day}T${time}${hours}:${minutes}`) / 1000;
}

function readingOf(seconds, slider) {
  if (Number.isNaN(seconds)) return `Enter a time such as ${textOf(slider.max)}.`;
  if (seconds < slider.min) return "This is before the first restorable moment.";
  if (seconds > slider.max) return "This is after the last moment that is archived.";
  return `In your time zone: ${localFormat.format(1000 * seconds)}.`;
}

function follow() {
  const [slider, button] = [part("[type=range]"), part("[data-action]")];
  if (!slider) return;
  const text = part("#moment").value.trim();
  const seconds = text ? secondsOf(text) : Number(slider.max);
  if (!Number.isNaN(seconds)) slider.value = seconds;
  slider.ariaValueText = `${textOf(slider.value)} UTC`;
  part("#timeline-reading").textContent = readingOf(seconds, slider);
  if (!button) return;
  const address = new URL(button.dataset.action, location);
  address.searchParams.set("moment", text);
  button.dataset.action = address.pathname + address.search;
}

function choose(text) {
  part("#moment").value = text;
  follow();
}

const chooseSlider = (slider) => choose(slider.value === slider.max ? "" : textOf(slider.value));

main.addEventListener("input", ({ target }) => (target.type === "range" ? chooseSlider(target) : follow()));

main.addEventListener("keydown", (event) => {
  const stepS = KEYS_S[event.key];
  if (event.target.type !== "range" || !stepS || event.altKey) return;
  event.preventDefault();
  event.target.valueAsNumber += event.shiftKey ? Math.sign(stepS) : stepS;
  chooseSlider(event.target);
});

main.addEventListener("click", (event) => {
  const mark = event.target.closest("[data-moment]");
  if (!mark) return;
  event.preventDefault();
  choose(mark.dataset.moment.replace(" UTC", ""));
});

main.addEventListener("submit", (event) => {
  event.preventDefault();
  part("[data-action]")?.click();
});

document.addEventListener("refreshed", follow);
follow();
