# Builds each C file here into a WebAssembly module. Needs clang and lld. OUT=DIR builds elsewhere.

CLANG ?= clang
OUT ?= .
# c2x is C23, by the name that Debian's clang knows.
FLAGS := --target=wasm32 -std=c2x -O2 -nostdlib -ffreestanding -mbulk-memory -Wall -Wextra \
	-Wl,--no-entry -Wl,--strip-all
MODULES := $(patsubst %.c,$(OUT)/%.wasm,$(wildcard *.c))

.PHONY: all clean
all: $(MODULES)

$(OUT)/%.wasm: %.c verge.h
	@mkdir -p $(OUT)
	$(CLANG) $(FLAGS) $(CFLAGS) -o $@ $<

clean:
	rm -f $(MODULES)
