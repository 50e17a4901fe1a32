// One file's way to the S3 endpoint: in parts, each with a CRC32 that the store verifies.
//
// localStorage keeps the id of an unfinished upload, since a page cannot keep the file. When the file is chosen again, a stored
// part counts only if its CRC32 is that of the file's bytes. So a file that has changed meanwhile is not mixed with its past.
// (SHA-256 would need crypto.subtle, which pages without HTTPS lack.)

import { post } from "./console.js";

const PARTS_AT_ONCE = 3;
const RETRY_MS = [1000, 2000, 4000, 8000, 15000, 30000, 30000, 30000];
const STALL_MS = 60000;
const READ_BYTES = 1 << 20;
const STORED = `upload ${document.querySelector("#uploader")?.dataset.owner}`;

const CRC_TABLE = Int32Array.from({ length: 256 }, (_, value) => {
  for (let bit = 0; bit < 8; bit++) value = value & 1 ? 0xedb88320 ^ (value >>> 1) : value >>> 1;
  return value;
});

function crcUpdate(crc, bytes) {
  for (let index = 0; index < bytes.length; index++) crc = CRC_TABLE[(crc ^ bytes[index]) & 255] ^ (crc >>> 8);
  return crc;
}

async function crc32Of(blob) {
  let crc = -1;
  for (let start = 0; start < blob.size; start += READ_BYTES) {
    const buffer = await blob.slice(start, start + READ_BYTES).arrayBuffer().catch(() => null);
    if (!buffer) throw new Error("The file has changed or can't be read. Choose it again.");
    crc = crcUpdate(crc, new Uint8Array(buffer));
  }
  return btoa(String.fromCharCode(...[24, 16, 8, 0].map((shift) => (~crc >>> shift) & 255)));
}

/** Send a body; resolves to its ETag. `fetch` reports no progress of uploads. */
function put(url, blob, signal, onProgress) {
  signal.throwIfAborted();
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    const abort = () => request.abort();
    let stall = setTimeout(abort, STALL_MS);
    signal.addEventListener("abort", abort);
    request.upload.onprogress = ({ loaded }) => {
      clearTimeout(stall);
      stall = setTimeout(abort, STALL_MS);
      onProgress(loaded);
    };
    request.onloadend = () => {
      clearTimeout(stall);
      signal.removeEventListener("abort", abort);
      if (request.status === 200) return resolve(request.getResponseHeader("ETag"));
      const unreachable = `The S3 endpoint ${new URL(url).origin} can't be reached.`;
      const message = request.responseXML?.querySelector("Message")?.textContent ?? unreachable;
      reject(Object.assign(new Error(message), { status: request.status }));
    };
    request.open("PUT", url);
    request.send(blob);
  });
}

/** Wait, but not beyond an abort or the network's return. */
function backOff(ms, signal) {
  const over = AbortSignal.any([signal, AbortSignal.timeout(ms)]);
  return new Promise((resolve) => {
    over.addEventListener("abort", resolve);
    addEventListener("online", resolve, { signal: over });
  });
}

export class Transfer {
  /** Bytes of each part that have been sent. */
  #sent = new Map();
  /** Why it is about to try again. */
  trouble = "";
  replace = false;
  upload = "";

  constructor(bucket, key, size) {
    Object.assign(this, { bucket, key, size });
  }

  /** Those of a bucket that this browser has left unfinished. */
  static unfinished(bucket) {
    return Object.keys(localStorage)
      .filter((name) => name.startsWith(`${STORED}/${bucket}/`))
      .map((name) => Object.assign(new Transfer(), JSON.parse(localStorage[name])));
  }

  get sentBytes() {
    return [...this.#sent.values()].reduce((sum, bytes) => sum + bytes, 0);
  }

  get #storageName() {
    return `${STORED}/${this.bucket}/${this.key}`;
  }

  #ask(step, values = {}) {
    const query = new URLSearchParams({ bucket: this.bucket, key: this.key });
    return post(`/console/buckets/upload/${step}?${query}`, { upload: this.upload, replace: this.replace, ...values });
  }

  async #retrying(signal, work) {
    for (let attempt = 0; ; attempt += navigator.onLine ? 1 : 0) {
      signal.throwIfAborted();
      try {
        const result = await work();
        this.trouble = "";
        return result;
      } catch (error) {
        signal.throwIfAborted();
        if ((error.status >= 400 && error.status < 500) || attempt === RETRY_MS.length) throw error;
        this.trouble = error.message;
        await backOff(RETRY_MS[attempt], signal);
      }
    }
  }

  async #sendPart(part, blob, type, stored, signal) {
    const crc32 = await crc32Of(blob);
    const send = async () => {
      const { url } = await this.#ask("sign", { part, crc32, type });
      return put(url, blob, signal, (bytes) => this.#sent.set(part, bytes));
    };
    const etag = stored?.[1] === crc32 ? stored[0] : await this.#retrying(signal, send);
    this.#sent.set(part, blob.size);
    return `${etag.replaceAll('"', "")}:${crc32}`;
  }

  /** Send what the store lacks. An error with the status 412 means that the name is taken, see `replace`. */
  async send(file, signal) {
    const { size, type } = file;
    const { upload, partBytes, parts } = await this.#retrying(signal, () => this.#ask("begin", { size, type }));
    Object.assign(this, { upload, size });
    if (upload) localStorage.setItem(this.#storageName, JSON.stringify(this));
    const done = new Array(Math.max(1, Math.ceil(size / partBytes)));
    const indexes = done.keys();
    const failed = new AbortController();
    const stop = AbortSignal.any([signal, failed.signal]);
    const work = async () => {
      for (const index of indexes) {
        stop.throwIfAborted();
        const blob = file.slice(index * partBytes, (index + 1) * partBytes);
        done[index] = await this.#sendPart(index + 1, blob, type, parts[index + 1], stop);
      }
    };
    await Promise.all(Array.from({ length: PARTS_AT_ONCE }, () => work().catch((error) => failed.abort(error))));
    failed.signal.throwIfAborted();
    if (upload) await this.#retrying(signal, () => this.#ask("complete", { parts: done.join(" ") }));
    this.#forget();
  }

  /** Remove the parts that have arrived. */
  async discard() {
    try {
      if (this.upload) await this.#ask("abort");
    } catch (error) {
      if (error.status !== 403 && error.status !== 404) throw error;
    }
    this.#forget();
  }

  #forget() {
    this.upload = "";
    localStorage.removeItem(this.#storageName);
  }
}
