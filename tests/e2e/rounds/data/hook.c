/* Preloaded into every database. If the executable ends with a hook, runs that shell code before
 * main() with DATA set to the data directory, and exits if the code fails. See releases.rs. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define HOOK_SIZE 1024
#define MARKER "#hook\n"

__attribute__((constructor)) static void run_hook(int argc, char **argv) {
    char hook[HOOK_SIZE + 1] = {0};
    FILE *executable = fopen("/proc/self/exe", "rb");
    if (!executable) return;
    int is_read = fseek(executable, -HOOK_SIZE, SEEK_END) == 0 && fread(hook, HOOK_SIZE, 1, executable) == 1;
    fclose(executable);
    if (!is_read || strncmp(hook, MARKER, strlen(MARKER)) != 0) return;

    for (int i = 1; i + 1 < argc; i++) {
        if (strcmp(argv[i], "--data-dir") != 0) continue;
        setenv("DATA", argv[i + 1], 1);
        if (system(hook) != 0) _Exit(1);
    }
}
