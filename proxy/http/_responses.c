/* The head of a response, joined and checked in one pass.
 *
 * Invariant: there is a result only if no header and no transaction id holds a CR or an LF.
 */
#include "extension.h"

#define HEAD_BYTES_MAX 4096

typedef struct {
    size_t size;
    uint8_t data[HEAD_BYTES_MAX];
} Head;

static bool append(Head *head, Span span) {
    if (span.size > HEAD_BYTES_MAX - head->size) return false;
    copy(head->data + head->size, span);
    head->size += span.size;
    return true;
}

/* For the server's own lines, which have their line ends. */
static bool append_lines(Head *head, PyObject *lines) {
    Span span;
    return span_of(lines, &span) && append(head, span);
}

/* For text that a client may have chosen. */
static bool append_field(Head *head, Span field, Span separator) {
    if (memchr(field.data, '\r', field.size) || memchr(field.data, '\n', field.size)) return false;
    return append(head, field) && append(head, separator);
}

static bool append_header(Head *head, PyObject *pair) {
    Span name, value;
    return PyTuple_CheckExact(pair) && PyTuple_Size(pair) == 2 && span_of(PyTuple_GetItem(pair, 0), &name) &&
           span_of(PyTuple_GetItem(pair, 1), &value) && append_field(head, name, LITERAL(": ")) &&
           append_field(head, value, LITERAL("\r\n"));
}

FUNCTION(render_head, 6) {
    Head head;
    head.size = 0;
    Span status_line, transaction_id, line_end = LITERAL("\r\n");
    PyObject *headers = args[1];
    if (!span_of(args[0], &status_line) || !PyList_CheckExact(headers) || !span_of_text(args[3], &transaction_id) ||
        !append_field(&head, status_line, line_end))
        return NULL;
    for (Py_ssize_t i = 0, count = PyList_Size(headers); i < count; i++)
        if (!append_header(&head, PyList_GetItem(headers, i))) return NULL;
    if (!append_lines(&head, args[2]) || !append_field(&head, transaction_id, line_end) ||
        !append_lines(&head, args[4]) || !append_lines(&head, args[5]) || !append(&head, line_end))
        return NULL;
    return bytes_of((Span){head.data, head.size});
}

MODULE(_responses, EXPORT(render_head))
