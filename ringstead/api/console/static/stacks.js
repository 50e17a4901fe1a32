// The forms that create and update a stack: uploads become text, and an edit withdraws the plan that is shown.

import { beforePost } from "./console.js";

const BYTES_MAX = 1 << 20;
const TOO_LARGE = "The form takes 1 MiB, as the browser encodes it. For more, use `ringstead stack apply`.";
const dialog = document.querySelector("dialog");

async function textOf(file) {
  if (file.size > BYTES_MAX) throw new Error(TOO_LARGE);
  const buffer = await file.arrayBuffer().catch(() => null);
  if (!buffer) throw new Error(`${file.name} has changed or cannot be read. Choose it again.`);
  const bytes = new Uint8Array(buffer);
  const encoding = { "255,254": "utf-16le", "254,255": "utf-16be" }[bytes.slice(0, 2).join()] ?? "utf-8";
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch {
    throw new Error(`${file.name} is not text. Save it as UTF-8.`);
  }
}

async function addUploads(values) {
  values.set("template_name", values.get("template_upload").name);
  for (const file of values.getAll("uploads").filter((each) => each.name)) {
    values.append("file_name", file.name);
    values.append("file_text", await textOf(file));
  }
  for (const name of ["template_upload", "environment_upload", "uploads"]) values.delete(name);
  if (new URLSearchParams(values).toString().length > BYTES_MAX) throw new Error(TOO_LARGE);
}

function prepare(form) {
  const [plan, submit, message] = [".preview", "[type=submit]", ".error"].map((each) => form.querySelector(each));
  const label = submit.textContent;
  form.elements.uploads.multiple = true;
  beforePost.set(form.getAttribute("action"), addUploads);
  new MutationObserver(() => {
    submit.textContent = plan.querySelector("[name=plan]")?.value ? "Apply plan" : label;
  }).observe(plan, { childList: true });
  // The second half of a double click would apply a plan that nobody has read.
  submit.addEventListener("click", (event) => event.detail > 1 && event.preventDefault());
  form.addEventListener("input", async ({ target }) => {
    message.textContent = "";
    if (!plan.contains(target)) plan.replaceChildren();
    if (!target.name.endsWith("_upload") || !target.files.length) return;
    try {
      form.elements[target.name.replace("_upload", "")].value = await textOf(target.files[0]);
    } catch (error) {
      target.value = "";
      message.textContent = error.message;
    }
  });
}

new MutationObserver(() => {
  const form = dialog.querySelector("form:has([name=uploads])");
  if (form) prepare(form);
}).observe(dialog, { childList: true });

// On a narrow screen, begin with the middle of the graph.
const canvas = document.querySelector(".stack-graph .canvas");
canvas?.scrollTo((canvas.scrollWidth - canvas.clientWidth) / 2, 0);
