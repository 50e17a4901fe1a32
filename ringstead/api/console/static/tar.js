// Packs files as a tar archive without reading them: the Blob only refers to them. The same files give the same bytes.
// Each name and size is in a pax header, because a plain header ends at 100 bytes and 8 GiB.

const BLOCK_BYTES = 512;
const encode = (text) => new TextEncoder().encode(text);
const padded = (blob) => [blob, new Uint8Array((BLOCK_BYTES - (blob.size % BLOCK_BYTES)) % BLOCK_BYTES)];

function header(type, sizeBytes) {
  const block = new Uint8Array(BLOCK_BYTES);
  const byOffset = { 0: "file", 124: sizeBytes.toString(8), 148: " ".repeat(8), 156: type, 257: "ustar", 263: "00" };
  for (const [offset, text] of Object.entries(byOffset)) block.set(encode(text), Number(offset));
  const checksum = block.reduce((sum, byte) => sum + byte);
  block.set(encode(`${checksum.toString(8)}\0`), 148);
  return block;
}

/** A record begins with its own length, here always in four digits. */
function paxRecord(key, value) {
  const rest = ` ${key}=${value}\n`;
  return String(encode(rest).length + 4).padStart(4, "0") + rest;
}

export function tar(files) {
  const entries = files.flatMap((file) => {
    const pax = new Blob([paxRecord("path", file.name), paxRecord("size", file.size)]);
    return [header("x", pax.size), ...padded(pax), header("0", 0), ...padded(file)];
  });
  return new Blob([...entries, new Uint8Array(2 * BLOCK_BYTES)]);
}
