/* Runs main.py inside this executable, because the daemon checks the digest of the running binary.
 * build.py defines PREFIX as the interpreter's first arguments. */
#include <string.h>

int Py_BytesMain(int argc, char **argv);

int main(int argc, char **argv) {
    char *prefix[] = {PREFIX};
    int length = sizeof prefix / sizeof *prefix;
    char *arguments[length + argc];
    memcpy(arguments, prefix, sizeof prefix);
    memcpy(arguments + length, argv + 1, argc * sizeof *argv);
    return Py_BytesMain(length + argc - 1, arguments);
}
