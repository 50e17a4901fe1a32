/* Making a frame of messages, and cutting received bytes that are whole frames of messages. frames.py has the format.
 *
 * Invariant: no payload is returned unless every checksum is right.
 */
#include "extension.h"

#define HEADER_BYTES 12
#define RAW_FLAG 0x80000000u
#define ARRAY_32 0xdd

static uint64_t little_endian(const uint8_t *from, size_t width) {
    uint64_t number = 0;
    while (width--) number = number << 8 | from[width];
    return number;
}

static bool take_frame(Span *input, uint64_t payload_bytes_max, PyObject *hash, Span *payload) {
    Span header;
    if (!take(input, HEADER_BYTES, &header)) return false;
    uint64_t word = little_endian(header.data, 4), checksum;
    return word < RAW_FLAG && word <= payload_bytes_max && take(input, word, payload) &&
           checksum_of(hash, *payload, word, &checksum) && checksum == little_endian(header.data + 4, 8);
}

/* Asked first, so that no frame is hashed here and again in Python. */
static bool ends_with_a_frame(Span input) {
    Span part;
    while (input.size)
        if (!take(&input, HEADER_BYTES, &part) || !take(&input, little_endian(part.data, 4), &part)) return false;
    return true;
}

FUNCTION(payloads, 3) {
    Span data, payload;
    uint64_t payload_bytes_max;
    if (!span_of(args[0], &data) || !number_of(args[1], &payload_bytes_max) || !ends_with_a_frame(data)) return NULL;
    PyObject *view = PyMemoryView_FromObject(args[0]);
    PyObject *found = view ? PyList_New(0) : NULL;
    for (Span input = data; found && input.size;) {
        PyObject *slice = NULL;
        if (take_frame(&input, payload_bytes_max, args[2], &payload))
            slice = PySequence_GetSlice(view, payload.data - data.data, input.data - data.data);
        if (!slice || PyList_Append(found, slice) < 0) Py_CLEAR(found);
        Py_XDECREF(slice);
    }
    Py_XDECREF(view);
    return found;
}

FUNCTION(batch_frame, 2) {
    PyObject *messages = args[0];
    if (!PyList_CheckExact(messages)) return NULL;
    Py_ssize_t count = PyList_Size(messages);
    Span message;
    uint64_t size = 1 + 4, checksum;
    for (Py_ssize_t i = 0; i < count; i++)
        if (!span_of(PyList_GetItem(messages, i), &message) || (size += message.size) >= RAW_FLAG) return NULL;

    /* Allocating bytes runs no Python code, so the list stays as it was measured. */
    PyObject *frame = PyBytes_FromStringAndSize(NULL, HEADER_BYTES + size);
    if (!frame) return NULL;
    uint8_t *header = (uint8_t *)PyBytes_AsString(frame), *to = header + HEADER_BYTES;
    *to++ = ARRAY_32;
    to = put_big_endian(to, count, 4);
    for (Py_ssize_t i = 0; i < count && span_of(PyList_GetItem(messages, i), &message); i++) to = copy(to, message);
    if (checksum_of(args[1], (Span){header + HEADER_BYTES, size}, size, &checksum))
        put_little_endian(put_little_endian(header, size, 4), checksum, 8);
    else
        Py_CLEAR(frame);
    return frame;
}

MODULE(_frames, EXPORT(payloads), EXPORT(batch_frame))
