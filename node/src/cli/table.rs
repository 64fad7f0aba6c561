//! Aligned columns, without borders.

use comfy_table::{CellAlignment, Table, presets};

/// Rows of cells, two spaces apart. With `has_numbers`, all columns but the first are right-aligned.
pub(super) fn aligned(rows: impl IntoIterator<Item = Vec<String>>, has_numbers: bool) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
        if has_numbers && column.index > 0 {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.lines().map(|line| format!("{}\n", line.trim_end())).collect()
}
