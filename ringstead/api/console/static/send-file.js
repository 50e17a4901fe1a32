// Posts the open form's file as the body of its action, with progress. Closing the dialog ends the upload.

const KEEP_SESSION_MS = 300000;

/** The address with a form's values as its query. A file is given by its name. */
export function withValues(address, values) {
  const target = new URL(address, location);
  for (const [name, value] of values) target.searchParams.append(name, value.name ?? value);
  return target;
}

/** console.js loads this module, so it passes its `element` and `refresh` in. */
export function sendFile(address, values, { csrfToken, element, refresh }) {
  const dialog = document.querySelector("dialog");
  const file = values.get("file");
  const bar = element("progress", { value: 0, ariaLabel: "Progress" });
  const note = element("span", {}, "Sending the file");
  const meter = element("span", { className: "meter" }, bar, note);
  dialog.querySelector(".preview").replaceChildren(meter);
  meter.scrollIntoView();
  const keepSession = setInterval(refresh, KEEP_SESSION_MS); // An upload can take longer than an idle session lasts.

  const request = new XMLHttpRequest();
  const ended = new AbortController();
  dialog.addEventListener("close", () => request.abort(), { signal: ended.signal });
  addEventListener("beforeunload", (event) => event.preventDefault(), { signal: ended.signal });
  request.upload.onprogress = ({ loaded }) => {
    bar.value = loaded / (file.size || 1);
    note.textContent = `Sending the file: ${Math.floor(100 * bar.value)}%`;
  };
  request.upload.onload = () => (note.textContent = "Checking and storing it. A large file takes minutes.");
  return new Promise((resolve, reject) => {
    request.onloadend = () => {
      ended.abort();
      clearInterval(keepSession);
      meter.remove();
      if (request.status === 200 && request.response) return resolve(request.response);
      const broken =
        request.status === 413 ? "The reverse proxy refuses a file of this size." : "The upload broke off. Send the file again.";
      reject(Object.assign(new Error(request.response?.error ?? broken), { field: request.response?.field }));
    };
    request.open("POST", withValues(address, values));
    request.setRequestHeader("X-CSRF-Token", csrfToken);
    request.responseType = "json";
    request.send(file);
  });
}
