/* Groups the code that a node runs only on demand. Linux maps code 64 KiB at a time, so a function that
   lies beside a used one is resident too. A pattern that matches nothing is harmless. */
SECTIONS {
  .text.on_demand : {
    /* Commands, after their options, which every start reads. */
    *(.text.*clap_builder*)
    *(.text.*verge_tools* .text.*verge_client* .text.*clap_complete* .text.*clap_mangen* .text.*comfy_table*)
    *(.text.*3cli6import* .text.*3cli3ctl* .text.*3cli5fleet* .text.*3cli6access* .text.*3cli9functions*)
    /* HTTP and WebSocket. */
    *(.text.*axum..handler* .text.*tower_service* .text.*serde_path_to_error* .text.*gather_from*)
    *(.text.*hyper* .text.*ureq* .text.*tungstenite*)
    /* Compression and table files. */
    *(.text.ZSTD* .text.HUF* .text.FSE* .text.LZ4* .text.*miniz_oxide*)
    *(.text.*15BlockBasedTable* .text.*TableBuilder* .text.*TableIterator* .text.*13CompactionJob* .text.*CompactionIterator*)
    *(.text.*Ingestion* .text.*FilePrefetchBuffer*)
    /* Large collections. */
    *(.text.*quicksort* .text.*heapsort* .text.*5drift* .text.*driftsort* .text.*BalancingContext*)
    /* Functions and rules. */
    *(.text.*wasmi* .text.*wasmparser* .text.*rmp_serde* .text.*regex_lite*)
    /* Panics. */
    *(.text.*backtrace_rs* .text.*gimli*)
    /* Sessions that move. */
    *(.text.*handover* .text.*replication*)
  }
} INSERT AFTER .text;
