/* Packing a log record with one copy of its data. record.py has the format. */
#include "extension.h"

#define MAGIC LITERAL("RSR\x01")
#define PREFIX_BYTES 12
#define HEADER_BYTES 80
#define HASH_BYTES 16

/* The fields of a Record. */
enum { OFFSET, LENGTH, DURABLE, KIND, FLAGS, TIMESTAMP, TIMESTAMP_2, SIZE, EXTRA, HASH, KEY, META, DATA, FIELD_COUNT };

FUNCTION(pack, 3) {
    PyObject *record = args[1];
    uint64_t seed, checksum, numbers[HASH];
    Span hash, key, meta, data;
    if (!number_of(args[0], &seed) || !PyTuple_Check(record) || PyTuple_Size(record) != FIELD_COUNT) return NULL;
    for (int i = 0; i < HASH; i++)
        if (!number_of(PyTuple_GetItem(record, i), &numbers[i])) return NULL;
    if (!span_of(PyTuple_GetItem(record, HASH), &hash) || !span_of(PyTuple_GetItem(record, KEY), &key) ||
        !span_of(PyTuple_GetItem(record, META), &meta) || !span_of(PyTuple_GetItem(record, DATA), &data))
        return NULL;
    uint64_t length = (uint64_t)HEADER_BYTES + key.size + meta.size + data.size;
    if (length != numbers[LENGTH] || length > INT32_MAX || (numbers[OFFSET] | numbers[DURABLE]) > UINT32_MAX ||
        (numbers[KIND] | numbers[FLAGS]) > UINT8_MAX || key.size > UINT16_MAX || hash.size != HASH_BYTES)
        return NULL;

    PyObject *packed = PyBytes_FromStringAndSize(NULL, length);
    if (!packed) return NULL;
    uint8_t *start = (uint8_t *)PyBytes_AsString(packed), *to = start + PREFIX_BYTES;
    to = put_little_endian(to, length, 4);
    to = put_little_endian(to, numbers[OFFSET], 4);
    to = put_little_endian(to, numbers[DURABLE], 4);
    to = put_little_endian(to, numbers[KIND], 1);
    to = put_little_endian(to, numbers[FLAGS], 1);
    to = put_little_endian(to, key.size, 2);
    to = put_little_endian(to, meta.size, 4);
    for (int i = TIMESTAMP; i <= EXTRA; i++) to = put_little_endian(to, numbers[i], 8);
    copy(copy(copy(copy(to, hash), key), meta), data);
    if (checksum_of(args[2], (Span){start + PREFIX_BYTES, length - PREFIX_BYTES}, seed, &checksum))
        put_little_endian(copy(start, MAGIC), checksum, 8);
    else
        Py_CLEAR(packed);
    return packed;
}

MODULE(_record, EXPORT(pack))
