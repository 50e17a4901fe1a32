/* The usual request head, parsed in one pass. head.py gives all other heads to llhttp.
 *
 *     ("GET" / "PUT" / "HEAD" / "POST" / "DELETE") SP "/" *VCHAR SP "HTTP/1.1" CRLF
 *     *(name ": " value CRLF) CRLF
 *
 * A name has letters, digits, "-" and "_", and appears once. A value is printable ASCII without a space at either end.
 * Headers that frame the body or control the connection are accepted only in their plainest form.
 *
 * Invariant: llhttp accepts every head that is accepted here, and reads it the same way.
 */
#include "extension.h"

#define NAME_BYTES_MAX 128
#define LENGTH_DIGITS_MAX 18 /* cannot overflow */

typedef struct {
    bool has_host, has_length, chunked, expects_continue;
    uint64_t length;
} Framing;

static inline bool skip(Span *input, Span expected) {
    Span skipped;
    return starts_with(*input, expected) && take(input, expected.size, &skipped);
}

/* Takes the bytes from `lowest` to "~". */
static Span take_printable(Span *input, uint8_t lowest) {
    size_t size = 0;
    while (size < input->size && input->data[size] >= lowest && input->data[size] <= '~') size++;
    Span taken = {input->data, 0};
    take(input, size, &taken);
    return taken;
}

/* Takes a header's name, and returns it in lower case. */
static Span take_name(Span *input, uint8_t lower[NAME_BYTES_MAX]) {
    size_t size = 0;
    for (; size < input->size && size < NAME_BYTES_MAX; size++) {
        uint8_t c = input->data[size];
        if ((c | 0x20) >= 'a' && (c | 0x20) <= 'z') c |= 0x20;
        else if (c != '-' && c != '_' && (c < '0' || c > '9')) break;
        lower[size] = c;
    }
    Span taken;
    take(input, size, &taken);
    return (Span){lower, size};
}

static bool equal_in_any_case(Span value, Span lower) {
    if (value.size != lower.size) return false;
    for (size_t i = 0; i < value.size; i++) {
        uint8_t c = value.data[i];
        if ((c >= 'A' && c <= 'Z' ? c | 0x20 : c) != lower.data[i]) return false;
    }
    return true;
}

static bool read_length(Span digits, uint64_t *length) {
    if (digits.size == 0 || digits.size > LENGTH_DIGITS_MAX) return false;
    *length = 0;
    for (size_t i = 0; i < digits.size; i++) {
        if (digits.data[i] < '0' || digits.data[i] > '9') return false;
        *length = *length * 10 + (digits.data[i] - '0');
    }
    return true;
}

static bool note_header(Span name, Span value, Framing *framing) {
    if (equal(name, LITERAL("content-length"))) return (framing->has_length = read_length(value, &framing->length));
    if (equal(name, LITERAL("transfer-encoding"))) return (framing->chunked = equal(value, LITERAL("chunked")));
    if (equal(name, LITERAL("connection"))) return equal_in_any_case(value, LITERAL("keep-alive"));
    if (equal(name, LITERAL("expect"))) framing->expects_continue = equal_in_any_case(value, LITERAL("100-continue"));
    if (equal(name, LITERAL("host"))) framing->has_host = true;
    return !equal(name, LITERAL("upgrade")) && !equal(name, LITERAL("proxy-connection"));
}

static bool add_header(PyObject *headers, Span name, Span value) {
    PyObject *key = bytes_of(name);
    PyObject *item = key ? bytes_of(value) : NULL;
    bool added = item && PyDict_SetItem(headers, key, item) == 0;
    Py_XDECREF(key);
    Py_XDECREF(item);
    return added;
}

static bool read_headers(Span input, uint64_t count_max, PyObject *headers, Framing *framing) {
    uint64_t count = 0;
    while (!equal(input, LITERAL("\r\n"))) {
        uint8_t lower[NAME_BYTES_MAX];
        Span name = take_name(&input, lower);
        if (++count > count_max || name.size == 0 || !skip(&input, LITERAL(": "))) return false;
        Span value = take_printable(&input, ' ');
        if (!skip(&input, LITERAL("\r\n"))) return false;
        if (value.size && (value.data[0] == ' ' || value.data[value.size - 1] == ' ')) return false;
        if (!note_header(name, value, framing) || !add_header(headers, name, value)) return false;
    }
    bool repeated = (uint64_t)PyDict_Size(headers) != count;
    return !repeated && framing->has_host && !(framing->has_length && framing->chunked);
}

static bool is_usual_method(Span method) {
    return equal(method, LITERAL("GET")) || equal(method, LITERAL("PUT")) || equal(method, LITERAL("HEAD")) ||
           equal(method, LITERAL("POST")) || equal(method, LITERAL("DELETE"));
}

static PyObject *request_head(PyObject *type, Span method, Span target, PyObject *headers, Framing framing) {
    PyObject *length = framing.has_length ? PyLong_FromUnsignedLongLong(framing.length) : Py_NewRef(Py_None);
    PyObject *name = length ? PyUnicode_FromStringAndSize((const char *)method.data, method.size) : NULL;
    PyObject *path = name ? bytes_of(target) : NULL;
    PyObject *chunked = framing.chunked ? Py_True : Py_False, *expects = framing.expects_continue ? Py_True : Py_False;
    PyObject *fields =
        path ? PyTuple_Pack(9, name, path, headers, Py_True, Py_True, length, chunked, expects, Py_True) : NULL;
    PyObject *head = fields ? named_tuple(type, fields) : NULL;
    Py_XDECREF(length);
    Py_XDECREF(name);
    Py_XDECREF(path);
    Py_XDECREF(fields);
    return head;
}

FUNCTION(parse, 5) {
    Span input;
    uint64_t bytes_max, count_max, body_bytes_max;
    if (!span_of(args[0], &input) || !number_of(args[1], &bytes_max) || !number_of(args[2], &count_max) ||
        !number_of(args[3], &body_bytes_max) || input.size > bytes_max)
        return NULL;
    Span method = take_printable(&input, '!');
    if (!is_usual_method(method) || !skip(&input, LITERAL(" "))) return NULL;
    Span target = take_printable(&input, '!');
    if (!starts_with(target, LITERAL("/")) || !skip(&input, LITERAL(" HTTP/1.1\r\n"))) return NULL;

    Framing framing = {0};
    PyObject *headers = PyDict_New(), *head = NULL;
    if (headers && read_headers(input, count_max, headers, &framing) && framing.length <= body_bytes_max)
        head = request_head(args[4], method, target, headers, framing);
    Py_XDECREF(headers);
    return head;
}

MODULE(_head, EXPORT(parse))
