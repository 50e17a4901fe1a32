/* What the C extensions share. extensions.py builds and loads them.
 *
 * Conventions:
 * - A function that returns NULL or false without an exception has declined its input. Python then gets None, and runs
 *   its own version. The only exceptions raised are MemoryError and those for a wrong call.
 * - Nothing is kept between calls. Tables, limits and hash functions are arguments, so Python alone defines them.
 */
#define Py_LIMITED_API 0x030B0000
#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>

/* The running interpreter counts references: the inline code of 3.11 would change the immortal objects of later versions. */
#undef Py_NewRef
#undef Py_DECREF
#undef Py_XDECREF
#define Py_DECREF Py_DecRef
#define Py_XDECREF Py_DecRef

/* Borrowed bytes. Reading takes from the front. */
typedef struct {
    const uint8_t *data;
    size_t size;
} Span;

#define LITERAL(text) ((Span){(const uint8_t *)("" text), sizeof(text) - 1})

static inline bool span_of(PyObject *bytes, Span *span) {
    char *data;
    Py_ssize_t size;
    if (!bytes || !PyBytes_CheckExact(bytes) || PyBytes_AsStringAndSize(bytes, &data, &size) < 0) return false;
    *span = (Span){(const uint8_t *)data, (size_t)size};
    return true;
}

/* The UTF-8 of a str. Declines surrogates. */
static inline bool span_of_text(PyObject *text, Span *span) {
    if (!PyUnicode_CheckExact(text)) return false;
    Py_ssize_t size = 0;
    const char *data = PyUnicode_AsUTF8AndSize(text, &size);
    if (!data) PyErr_Clear();
    *span = (Span){(const uint8_t *)data, (size_t)size};
    return data != NULL;
}

static inline PyObject *bytes_of(Span span) { return PyBytes_FromStringAndSize((const char *)span.data, span.size); }

static inline bool starts_with(Span span, Span prefix) {
    return span.size >= prefix.size && memcmp(span.data, prefix.data, prefix.size) == 0;
}

static inline bool equal(Span one, Span other) { return one.size == other.size && starts_with(one, other); }

static inline bool take(Span *input, uint64_t size, Span *taken) {
    if (size > input->size) return false;
    *taken = (Span){input->data, size};
    *input = (Span){input->data + size, input->size - size};
    return true;
}

/* Copies a span; returns the end of the copy. The caller has made the room. */
static inline uint8_t *copy(uint8_t *to, Span span) { return (uint8_t *)memcpy(to, span.data, span.size) + span.size; }

static inline uint8_t *put_little_endian(uint8_t *to, uint64_t number, size_t width) {
    for (size_t i = 0; i < width; i++) *to++ = (uint8_t)(number >> 8 * i);
    return to;
}

static inline uint8_t *put_big_endian(uint8_t *to, uint64_t number, size_t width) {
    while (width--) *to++ = (uint8_t)(number >> 8 * width);
    return to;
}

/* Declines anything but an int from 0 to 2**64 - 1. */
static inline bool number_of(PyObject *value, uint64_t *number) {
    if (!value) return false;
    /* The function for `long long` converts byte by byte. */
    *number = sizeof(long) == 8 ? PyLong_AsUnsignedLong(value) : PyLong_AsUnsignedLongLong(value);
    if (*number != UINT64_MAX || !PyErr_Occurred()) return true;
    PyErr_Clear();
    return false;
}

/* hash(span, seed). The function must not keep its argument. */
static inline bool checksum_of(PyObject *hash, Span span, uint64_t seed, uint64_t *checksum) {
    PyObject *view = PyMemoryView_FromMemory((char *)span.data, span.size, PyBUF_READ);
    PyObject *number = view ? PyLong_FromUnsignedLongLong(seed) : NULL;
    PyObject *result = number ? PyObject_CallFunctionObjArgs(hash, view, number, NULL) : NULL;
    bool done = number_of(result, checksum);
    Py_XDECREF(view);
    Py_XDECREF(number);
    Py_XDECREF(result);
    return done;
}

/* tuple.__new__(type, fields) */
static inline PyObject *named_tuple(PyObject *type, PyObject *fields) {
    if (!PyType_Check(type) || !PyType_IsSubtype((PyTypeObject *)type, &PyTuple_Type)) return NULL;
    PyObject *arguments = PyTuple_Pack(1, fields);
    if (!arguments) return NULL;
    PyObject *made = ((newfunc)PyType_GetSlot(&PyTuple_Type, Py_tp_new))((PyTypeObject *)type, arguments, NULL);
    Py_DECREF(arguments);
    return made;
}

/* Begins a function for Python, with `count` positional arguments in `args`. The .pyi file names them. */
#define FUNCTION(name, count)                                                                            \
    static PyObject *name(PyObject *const *args);                                                        \
    static PyObject *call_##name(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t given) { \
        if (given != count) return PyErr_Format(PyExc_TypeError, #name " takes " #count " arguments");   \
        PyObject *result = name(args);                                                                   \
        return result || PyErr_Occurred() ? result : Py_NewRef(Py_None);                                 \
    }                                                                                                    \
    static PyObject *name(PyObject *const *args)

#define EXPORT(name) {#name, (PyCFunction)(void (*)(void))call_##name, METH_FASTCALL, NULL}

#define MODULE(name, ...)                                                                           \
    static PyMethodDef methods[] = {__VA_ARGS__, {NULL, NULL, 0, NULL}};                            \
    static PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = #name, .m_methods = methods}; \
    PyMODINIT_FUNC PyInit_##name(void) { return PyModuleDef_Init(&definition); }
