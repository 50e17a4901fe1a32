// Stores a file through Xen Orchestra's storage library, whole and as blocks, and restores it on a new connection.
// Arguments: the remote's fields as JSON, the file, and where to restore it.

import assert from 'node:assert/strict'
import { createReadStream, readFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { createRequire } from 'node:module'

const require = createRequire(import.meta.url)
// Xen Orchestra packs the form's fields into a URL. The pinned parser has no S3 URLs, so the fields are passed as JSON.
require('xo-remote-parser').parse = JSON.parse
const { getSyncedHandler } = require('@xen-orchestra/fs')

const [, , fields, source, target] = process.argv
const disk = readFileSync(source)
const BLOCK_BYTES = 2 << 20
const block = index => disk.subarray(index * BLOCK_BYTES, (index + 1) * BLOCK_BYTES)

const connected = async use => {
  const { value, dispose } = await getSyncedHandler({ url: fields })
  await use(value)
  await dispose()
}

await connected(async remote => {
  const test = await remote.test()
  assert.ok(test.success, JSON.stringify(test))
  await remote.outputStream('vm/full.xva', createReadStream(source), { streamLength: disk.length })
  await Promise.all([0, 1, 2].map(index => remote.outputFile(`vm/blocks/${index}`, block(index))))
  await remote.rename('vm/blocks/2', 'vm/blocks/0')
})

await connected(async remote => {
  await writeFile(target, await remote.createReadStream('vm/full.xva'))
  assert.deepEqual(await remote.list('vm/blocks'), ['0', '1'])
  assert.ok(block(2).equals(await remote.readFile('vm/blocks/0')))
  await remote.rmtree('vm/blocks')
  assert.deepEqual(await remote.list('vm/blocks'), [])
})
