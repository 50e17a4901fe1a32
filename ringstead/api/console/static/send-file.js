// Posts the open form's file as the body of its action, with progress. Closing the dialog ends the upload.

import { element } from "./console.js";

export function sendFile(address, values, csrfToken) {
  const dialog = document.querySelector("dialog");
  const file = values.get("file");
  const target = new URL(address, location);
  for (const [name, value] of values) target.searchParams.set(name, name === "file" ? file.name : value);
  const bar = element("progress", { value: 0, ariaLabel: "Progress" });
  const note = element("span", {}, "Sending the file");
  const meter = element("span", { className: "meter" }, bar, note);
  dialog.querySelector(".preview").replaceChildren(meter);

  const request = new XMLHttpRequest();
  const ended = new AbortController();
  dialog.addEventListener("close", () => request.abort(), { signal: ended.signal });
  addEventListener("beforeunload", (event) => event.preventDefault(), { signal: ended.signal });
  request.upload.onprogress = ({ loaded }) => (bar.value = loaded / (file.size || 1));
  request.upload.onload = () => (note.textContent = "Checking and storing it. A large file takes minutes.");
  return new Promise((resolve, reject) => {
    request.onloadend = () => {
      ended.abort();
      meter.remove();
      if (request.status === 200 && request.response) return resolve(request.response);
      const broken = request.status === 413 ? "The reverse proxy refuses a file of this size." : "The upload broke off.";
      reject(Object.assign(new Error(request.response?.error ?? broken), { field: request.response?.field }));
    };
    request.open("POST", target);
    request.setRequestHeader("X-CSRF-Token", csrfToken);
    request.responseType = "json";
    request.send(file);
  });
}
