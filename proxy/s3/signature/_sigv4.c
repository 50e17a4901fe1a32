/* The canonical request of Signature Version 4, where path and header values arrive in canonical form, as SDKs send them.
 * Hashing and comparing are left to sigv4.py.
 *
 * Invariant: there is a result only if Host and every x-amz-* header are signed.
 */
#include "extension.h"

#define SIGNED_COUNT_MAX 64

static bool is_unreserved_or_slash(uint8_t c) {
    return ((c | 0x20) >= 'a' && (c | 0x20) <= 'z') || (c >= '0' && c <= '9') || c == '/' || c == '-' || c == '.' ||
           c == '_' || c == '~';
}

static int upper_hex_digit(uint8_t c) { return c >= '0' && c <= '9' ? c - '0' : c >= 'A' && c <= 'F' ? c - 'A' + 10 : -1; }

static bool is_canonical_path(Span path) {
    Span next;
    while (take(&path, 1, &next)) {
        if (is_unreserved_or_slash(next.data[0])) continue;
        if (next.data[0] != '%' || !take(&path, 2, &next)) return false;
        int high = upper_hex_digit(next.data[0]), low = upper_hex_digit(next.data[1]);
        if (high < 0 || low < 0 || is_unreserved_or_slash(high * 16 + low)) return false;
    }
    return true;
}

/* Its only white space is single spaces between words. */
static bool is_canonical_value(Span value) {
    for (size_t i = 0; i < value.size; i++) {
        if (value.data[i] > ' ') continue;
        if (value.data[i] != ' ' || i == 0 || i + 1 == value.size || value.data[i - 1] == ' ') return false;
    }
    return true;
}

/* Finds the value of each signed name. Declines if a name is repeated or absent, or a header lacks its signature. */
static bool find_values(PyObject *headers, const Span *names, Span *values, size_t count) {
    PyObject *key, *value;
    Py_ssize_t position = 0;
    size_t found = 0;
    bool host_is_signed = false;
    while (PyDict_Next(headers, &position, &key, &value)) {
        Span name;
        if (!span_of(key, &name)) return false;
        size_t i = 0;
        while (i < count && !equal(name, names[i])) i++;
        if (i < count) {
            if (!span_of(value, &values[i]) || !is_canonical_value(values[i])) return false;
            host_is_signed |= equal(name, LITERAL("host"));
            found++;
        } else if (starts_with(name, LITERAL("x-amz-"))) {
            return false;
        }
    }
    return host_is_signed && found == count; /* keys are distinct, so every value is set */
}

static uint8_t *put(uint8_t *to, Span span, char separator) {
    to = copy(to, span);
    *to = separator;
    return to + 1;
}

FUNCTION(canonical_request, 6) {
    Span method, path, query, payload, names[SIGNED_COUNT_MAX], values[SIGNED_COUNT_MAX];
    PyObject *headers = args[3], *signed_headers = args[4];
    if (!span_of_text(args[0], &method) || !span_of(args[1], &path) || !span_of(args[2], &query) ||
        !PyDict_CheckExact(headers) || !PyTuple_CheckExact(signed_headers) || !span_of_text(args[5], &payload))
        return NULL;
    size_t count = PyTuple_Size(signed_headers);
    if (count == 0 || count > SIGNED_COUNT_MAX || !is_canonical_path(path)) return NULL;
    for (size_t i = 0; i < count; i++)
        if (!span_of(PyTuple_GetItem(signed_headers, i), &names[i])) return NULL;
    if (!find_values(headers, names, values, count)) return NULL;

    size_t size = (method.size + 1) + (path.size + 1) + (query.size + 1) + 1 + payload.size;
    for (size_t i = 0; i < count; i++) size += 2 * (names[i].size + 1) + (values[i].size + 1);
    PyObject *canonical = PyBytes_FromStringAndSize(NULL, size);
    if (!canonical) return NULL;
    uint8_t *to = (uint8_t *)PyBytes_AsString(canonical);
    to = put(to, method, '\n');
    to = put(to, path, '\n');
    to = put(to, query, '\n');
    for (size_t i = 0; i < count; i++) to = put(put(to, names[i], ':'), values[i], '\n');
    *to++ = '\n';
    for (size_t i = 0; i < count; i++) to = put(to, names[i], i + 1 < count ? ';' : '\n');
    copy(to, payload);
    return canonical;
}

MODULE(_sigv4, EXPORT(canonical_request))
