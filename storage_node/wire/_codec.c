/* The messages of codec.py that hold only nil, booleans, unsigned integers, bytes, strings and arrays.
 *
 * This file knows no operation. It checks fields against the layouts of fields.py, and calls the Python decoder where
 * a layout does not accept them.
 *
 * Invariants: the bytes and values are those of the msgpack library. No array is allocated before the input has proved
 * to be long enough for it.
 */
#include "extension.h"

#define DEPTH_MAX 6

enum {
    FIXARRAY = 0x90, FIXSTR = 0xa0, NIL = 0xc0, IS_FALSE = 0xc2, IS_TRUE, BIN_8, BIN_16, BIN_32,
    UINT_8 = 0xcc, UINT_16, UINT_32, UINT_64, STR_8 = 0xd9, STR_16, STR_32, ARRAY_16, ARRAY_32,
};

/* ------------------------------------------------------------------------------------------------------- unpacking */

/* Takes a value's tag and its number: the integer itself, or a length. Each family is given as its widest tag. */
static bool take_tag(Span *input, int *family, uint64_t *number) {
    Span part;
    if (!take(input, 1, &part)) return false;
    int tag = *family = part.data[0], width = 0;
    *number = 0;
    if (tag < 0x80) *family = UINT_64, *number = tag;
    else if (tag >= FIXARRAY && tag < FIXSTR) *family = ARRAY_32, *number = tag - FIXARRAY;
    else if (tag >= FIXSTR && tag < NIL) *family = STR_32, *number = tag - FIXSTR;
    else if (tag >= BIN_8 && tag <= BIN_32) *family = BIN_32, width = 1 << (tag - BIN_8);
    else if (tag >= UINT_8 && tag <= UINT_64) *family = UINT_64, width = 1 << (tag - UINT_8);
    else if (tag >= STR_8 && tag <= STR_32) *family = STR_32, width = 1 << (tag - STR_8);
    else if (tag >= ARRAY_16 && tag <= ARRAY_32) *family = ARRAY_32, width = 2 << (tag - ARRAY_16);
    if (!take(input, width, &part)) return false;
    for (int i = 0; i < width; i++) *number = *number << 8 | part.data[i];
    return true;
}

static bool expect(Span *input, int expected, uint64_t *number) {
    int family;
    return take_tag(input, &family, number) && family == expected;
}

static PyObject *unpack(Span *input, uint64_t count_max, int depth) {
    int family;
    uint64_t number;
    Span content;
    PyObject *value;
    if (!take_tag(input, &family, &number)) return NULL;
    switch (family) {
    case NIL: return Py_NewRef(Py_None);
    case IS_FALSE: return Py_NewRef(Py_False);
    case IS_TRUE: return Py_NewRef(Py_True);
    case UINT_64: return PyLong_FromUnsignedLongLong(number);
    case BIN_32: return take(input, number, &content) ? bytes_of(content) : NULL;
    case STR_32:
        if (!take(input, number, &content)) return NULL;
        value = PyUnicode_DecodeUTF8((const char *)content.data, content.size, NULL);
        if (!value) PyErr_Clear();
        return value;
    case ARRAY_32:
        if (depth == DEPTH_MAX || number > count_max || number > input->size) return NULL;
        value = PyTuple_New(number);
        for (uint64_t i = 0; value && i < number; i++) {
            PyObject *item = unpack(input, count_max, depth + 1);
            if (!item || PyTuple_SetItem(value, i, item) < 0) Py_CLEAR(value);
        }
        return value;
    default: return NULL;
    }
}

/* --------------------------------------------------------------------------------------------------------- packing */

/* Values are immutable and are packed twice: first without `data`, to learn the size. */
typedef struct {
    uint8_t *data;
    uint64_t size;
} Output;

static bool put_tag(Output *output, int tag, uint64_t number, int width) {
    if (output->data) {
        output->data[output->size] = tag;
        put_big_endian(output->data + output->size + 1, number, width);
    }
    output->size += 1 + width;
    return true;
}

/* The shortest form in the family that begins with `tag_8`. */
static bool put_shortest(Output *output, int tag_8, uint64_t number) {
    int step = (number > UINT8_MAX) + (number > UINT16_MAX) + (number > UINT32_MAX);
    return put_tag(output, tag_8 + step, number, 1 << step);
}

static bool put_content(Output *output, Span content) {
    if (output->data) copy(output->data + output->size, content);
    output->size += content.size;
    return output->size <= INT32_MAX;
}

static bool pack(Output *output, PyObject *value, int depth) {
    Span content;
    uint64_t number;
    if (value == Py_None) return put_tag(output, NIL, 0, 0);
    if (PyBool_Check(value)) return put_tag(output, value == Py_True ? IS_TRUE : IS_FALSE, 0, 0);
    if (span_of(value, &content)) return put_shortest(output, BIN_8, content.size) && put_content(output, content);
    if (PyLong_Check(value)) {
        if (!number_of(value, &number)) return false;
        return number < 0x80 ? put_tag(output, number, 0, 0) : put_shortest(output, UINT_8, number);
    }
    if (span_of_text(value, &content)) {
        if (content.size < 32) put_tag(output, FIXSTR + content.size, 0, 0);
        else put_shortest(output, STR_8, content.size);
        return put_content(output, content);
    }
    if (!PyTuple_Check(value) || depth == DEPTH_MAX || (number = PyTuple_Size(value)) > UINT16_MAX) return false;
    if (number < 16) put_tag(output, FIXARRAY + number, 0, 0);
    else put_tag(output, ARRAY_16, number, 2);
    for (uint64_t i = 0; i < number; i++)
        if (!pack(output, PyTuple_GetItem(value, i), depth + 1)) return false;
    return true;
}

static bool put_message(Output *output, Span prefix, PyObject *number, PyObject *fields) {
    return put_content(output, prefix) && pack(output, number, 0) && pack(output, fields, 0);
}

static PyObject *pack_message(Span prefix, PyObject *number, PyObject *fields, uint64_t bytes_max) {
    Output output = {NULL, 0};
    if (!put_message(&output, prefix, number, fields) || output.size > bytes_max) return NULL;
    PyObject *packed = PyBytes_FromStringAndSize(NULL, output.size);
    if (!packed) return NULL;
    output = (Output){(uint8_t *)PyBytes_AsString(packed), 0};
    if (!put_message(&output, prefix, number, fields)) Py_CLEAR(packed);
    return packed;
}

/* -------------------------------------------------------------------------------------------------------- checking */

/* `Layout` of fields.py. */
enum { KIND, RULES, DECODER, ITEMS, LAYOUT_SIZE };

/* `_Rule.packed` of fields.py. The bounds are those of an integer, or of a length. */
typedef struct {
    uint64_t accepts, low, high;
} Rule;

enum {
    ACCEPTS_NONE = 1, ACCEPTS_BOOL = 2, ACCEPTS_INT = 4, ACCEPTS_ENUM = 8, ACCEPTS_BYTES = 16, ACCEPTS_EMPTY = 32,
    ACCEPTS_ARRAY = 64,
};

static bool is_layout(PyObject *layout) { return PyTuple_Check(layout) && PyTuple_Size(layout) == LAYOUT_SIZE; }

static bool all_obey(PyObject *fields, PyObject *layout);

static bool obeys(PyObject *value, Rule rule, PyObject *layout) {
    Span content;
    uint64_t number;
    if (value == Py_None) return rule.accepts & ACCEPTS_NONE;
    if (PyBool_Check(value)) return rule.accepts & ACCEPTS_BOOL;
    if (span_of(value, &content)) {
        if (content.size == 0 && rule.accepts & ACCEPTS_EMPTY) return true;
        return rule.accepts & ACCEPTS_BYTES && rule.low <= content.size && content.size <= rule.high;
    }
    if (PyTuple_CheckExact(value)) {
        number = PyTuple_Size(value);
        if (!(rule.accepts & ACCEPTS_ARRAY) || number < rule.low || number > rule.high) return false;
        while (number--)
            if (!all_obey(PyTuple_GetItem(value, number), PyTuple_GetItem(layout, ITEMS))) return false;
        return true;
    }
    return rule.accepts & (PyLong_CheckExact(value) ? ACCEPTS_INT : ACCEPTS_ENUM) && number_of(value, &number) &&
           rule.low <= number && number <= rule.high;
}

static bool all_obey(PyObject *fields, PyObject *layout) {
    Span rules, next;
    if (!is_layout(layout) || !span_of(PyTuple_GetItem(layout, RULES), &rules) || !PyTuple_Check(fields) ||
        PyTuple_Size(fields) * sizeof(Rule) != rules.size)
        return false;
    for (Py_ssize_t i = 0; take(&rules, sizeof(Rule), &next); i++) {
        Rule rule;
        memcpy(&rule, next.data, sizeof rule);
        if (!obeys(PyTuple_GetItem(fields, i), rule, layout)) return false;
    }
    return true;
}

/* Fields that were just unpacked and obey their layout, as its type. Their arrays are converted in place. */
static PyObject *typed(PyObject *fields, PyObject *layout) {
    PyObject *items = PyTuple_GetItem(layout, ITEMS);
    for (Py_ssize_t i = 0; items != Py_None && i < PyTuple_Size(fields); i++) {
        PyObject *array = PyTuple_GetItem(fields, i);
        for (Py_ssize_t j = 0; PyTuple_CheckExact(array) && j < PyTuple_Size(array); j++) {
            PyObject *item = typed(PyTuple_GetItem(array, j), items);
            if (!item || PyTuple_SetItem(array, j, item) < 0) return NULL;
        }
    }
    return named_tuple(PyTuple_GetItem(layout, KIND), fields);
}

/* -------------------------------------------------------------------------------------------------------- messages */

static PyObject *take_operation(Span *input, uint64_t count_max, PyObject *layouts) {
    uint64_t opcode;
    if (!expect(input, UINT_64, &opcode) || opcode >= (uint64_t)PyTuple_Size(layouts)) return NULL;
    PyObject *layout = PyTuple_GetItem(layouts, opcode), *operation = NULL;
    if (!is_layout(layout)) return NULL;
    PyObject *fields = unpack(input, count_max, 0);
    if (!fields) return NULL;
    if (all_obey(fields, layout)) {
        operation = typed(fields, layout);
    } else {
        operation = PyObject_CallFunctionObjArgs(PyTuple_GetItem(layout, DECODER), fields, NULL);
        if (!operation && PyErr_ExceptionMatches(PyExc_Exception)) PyErr_Clear(); /* codec.py chooses the error */
    }
    Py_DECREF(fields);
    return operation;
}

/* (request id, operation) with `layouts`, and (request id, fields of the answer) without. */
static PyObject *take_message(Span *input, uint64_t count_max, PyObject *layouts) {
    uint64_t count, id;
    if (!expect(input, ARRAY_32, &count) || count != (layouts ? 3 : 2) || !expect(input, UINT_64, &id)) return NULL;
    PyObject *content = layouts ? take_operation(input, count_max, layouts) : unpack(input, count_max, 0);
    PyObject *request_id = content ? PyLong_FromUnsignedLongLong(id) : NULL;
    PyObject *message = request_id ? PyTuple_Pack(2, request_id, content) : NULL;
    Py_XDECREF(content);
    Py_XDECREF(request_id);
    return message;
}

static PyObject *decode(PyObject *payload, PyObject *array_count_max, PyObject *layouts) {
    Py_buffer buffer;
    uint64_t count, count_max;
    if (!number_of(array_count_max, &count_max)) return NULL;
    if (PyObject_GetBuffer(payload, &buffer, PyBUF_SIMPLE) < 0) {
        PyErr_Clear();
        return NULL;
    }
    Span input = {buffer.buf, buffer.len};
    PyObject *messages = expect(&input, ARRAY_32, &count) && count <= count_max ? PyList_New(0) : NULL;
    while (messages && count--) {
        PyObject *message = take_message(&input, count_max, layouts);
        if (!message || PyList_Append(messages, message) < 0) Py_CLEAR(messages);
        Py_XDECREF(message);
    }
    if (input.size) Py_CLEAR(messages);
    PyBuffer_Release(&buffer);
    return messages;
}

FUNCTION(decode_requests, 3) { return PyTuple_CheckExact(args[2]) ? decode(args[0], args[1], args[2]) : NULL; }

FUNCTION(decode_answers, 2) { return decode(args[0], args[1], NULL); }

FUNCTION(pack_for_all, 3) {
    return all_obey(args[1], args[2]) ? pack_message(LITERAL(""), args[0], args[1], INT32_MAX) : NULL;
}

FUNCTION(encode_answer, 3) {
    uint64_t bytes_max;
    return number_of(args[2], &bytes_max) ? pack_message(LITERAL("\x92"), args[0], args[1], bytes_max) : NULL;
}

MODULE(_codec, EXPORT(decode_requests), EXPORT(decode_answers), EXPORT(pack_for_all), EXPORT(encode_answer))
