# Needs `rustup target add wasm32-wasip1`. wasm32-unknown-unknown works too, without println! and clocks.
TARGET ?= wasm32-wasip1

.PHONY: all
all:
	cargo build --release --target $(TARGET) --target-dir target
	cp target/$(TARGET)/release/function.wasm ./@NAME@.wasm
