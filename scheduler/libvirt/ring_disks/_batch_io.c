/* Many reads or writes with one release of the interpreter's lock. batch_io.py says why. */
#include "extension.h"

#include <limits.h>
#include <unistd.h>

/* Longer lists are declined. */
#define COUNT_MAX 256

typedef struct {
    int descriptor;
    off_t offset;
} Place;

/* Takes the descriptor and the offset of a tuple of three, and returns its last item, borrowed. */
static PyObject *place_of(PyObject *item, Place *place) {
    uint64_t descriptor, offset;
    if (sizeof(off_t) < sizeof(offset) || !PyTuple_CheckExact(item) || PyTuple_Size(item) != 3) return NULL;
    if (!number_of(PyTuple_GetItem(item, 0), &descriptor) || descriptor > INT_MAX) return NULL;
    if (!number_of(PyTuple_GetItem(item, 1), &offset) || offset > INT64_MAX) return NULL;
    *place = (Place){(int)descriptor, (off_t)offset};
    return PyTuple_GetItem(item, 2);
}

/* Only built-in buffers, so that no Python code can change the list meanwhile. */
static bool buffer_of(PyObject *data, Py_buffer *buffer) {
    if (!data || !(PyBytes_CheckExact(data) || PyByteArray_CheckExact(data) || PyMemoryView_Check(data))) return false;
    if (PyObject_GetBuffer(data, buffer, PyBUF_SIMPLE) == 0) return true;
    PyErr_Clear();
    return false;
}

FUNCTION(write_all, 1) {
    if (!PyList_CheckExact(args[0]) || PyList_Size(args[0]) > COUNT_MAX) return NULL;
    Place places[COUNT_MAX];
    Py_buffer buffers[COUNT_MAX];
    Py_ssize_t count = PyList_Size(args[0]), held = 0, done = 0;
    while (held < count && buffer_of(place_of(PyList_GetItem(args[0], held), &places[held]), &buffers[held])) held++;
    if (held == count) {
        Py_BEGIN_ALLOW_THREADS
        for (; done < count; done++) {
            Py_buffer *data = &buffers[done];
            if (pwrite(places[done].descriptor, data->buf, data->len, places[done].offset) != data->len) break;
        }
        Py_END_ALLOW_THREADS
    }
    for (Py_ssize_t i = 0; i < held; i++) PyBuffer_Release(&buffers[i]);
    return held == count ? PyLong_FromSsize_t(done) : NULL;
}

FUNCTION(read_all, 1) {
    if (!PyList_CheckExact(args[0]) || PyList_Size(args[0]) > COUNT_MAX) return NULL;
    Place places[COUNT_MAX];
    uint64_t lengths[COUNT_MAX];
    char *targets[COUNT_MAX];
    Py_ssize_t count = PyList_Size(args[0]), done = 0;
    for (Py_ssize_t i = 0; i < count; i++)
        if (!number_of(place_of(PyList_GetItem(args[0], i), &places[i]), &lengths[i]) || lengths[i] > INT32_MAX) return NULL;

    PyObject *results = PyList_New(count);
    if (!results) return NULL;
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *data = PyBytes_FromStringAndSize(NULL, lengths[i]);
        if (!data) {
            Py_DECREF(results);
            return NULL;
        }
        targets[i] = PyBytes_AsString(data);
        PyList_SetItem(results, i, data);
    }
    Py_BEGIN_ALLOW_THREADS
    for (; done < count; done++)
        if (pread(places[done].descriptor, targets[done], lengths[done], places[done].offset) != (ssize_t)lengths[done]) break;
    Py_END_ALLOW_THREADS
    if (PyList_SetSlice(results, done, count, NULL) < 0) Py_CLEAR(results); /* the others are not filled */
    return results;
}

MODULE(_batch_io, EXPORT(write_all), EXPORT(read_all))
