// The form "Import server": shows the plan for the chosen file, and sends an OVF with its files as one archive.

import { beforePost, element, fragment, request, whenOpen } from "./console.js";
import { morph } from "./morph.js";
import { withValues } from "./send-file.js";
import { tar } from "./tar.js";

const ACTION = "/console/servers/import";
const HEAD_BYTES = 4 << 20; // As in scheduler/server_import/reading.py.

/** Replace the chosen files by the one that is sent. Returns the names of those that were packed into it. */
function pack(values) {
  const files = values.getAll("file").sort((a, b) => (a.name < b.name ? -1 : 1));
  const [descriptors, manifests] = [/\.ovf$/i, /\.mf$/i].map((ending) => files.filter(({ name }) => ending.test(name)));
  if (files.length === 1 && !descriptors.length) return [];
  if (descriptors.length !== 1) throw new Error("Select one file, or one .ovf file together with its files.");
  values.set("file", new File([tar([...new Set([...descriptors, ...manifests, ...files])])], descriptors[0].name));
  return files.map(({ name }) => name);
}

async function fetchPlan(values) {
  const names = pack(values);
  const address = withValues(`${ACTION}/plan`, [...values, ...names.map((name) => ["packed", name])]);
  return fragment((await request(address, { method: "POST", body: values.get("file").slice(0, HEAD_BYTES) })).html);
}

whenOpen.set(ACTION, (form) => {
  const { file } = form.elements;
  const plan = element("div", { className: "plan" });
  let latest = 0;
  file.multiple = true;
  form.querySelector(".preview").before(plan);

  form.addEventListener("change", async ({ target }) => {
    const turn = ++latest;
    const message = form.querySelector(".error");
    message.textContent = "";
    if (target === file) plan.replaceChildren();
    try {
      const content = file.files.length ? await fetchPlan(new FormData(form)) : "";
      if (turn === latest) morph(plan, element("div", { className: "plan" }, content));
    } catch (error) {
      if (turn === latest) message.textContent = error.message;
    }
  });
});

// The form may be sent before its plan has arrived. A file that would be refused is not uploaded.
beforePost.set(ACTION, async (values) => {
  const form = document.querySelector("dialog form");
  values.set("final", "1");
  values.set("vm_name", (await fetchPlan(values)).querySelector("[name=vm_name]").value);
  if (!form.isConnected) throw new Error("The import was cancelled.");
});
