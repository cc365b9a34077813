//! Text tables whose columns fit their contents and, together, the terminal's width.

use crate::reporter::terminal_columns;

/// Columns are not shrunk below this width.
const COLUMN_MIN: usize = 8;

/// Rows under a heading.
pub(in crate::cli) struct Table<const COLUMNS: usize> {
    heading: [&'static str; COLUMNS],
    rows: Vec<[String; COLUMNS]>,
}

impl<const COLUMNS: usize> Table<COLUMNS> {
    pub(in crate::cli) fn new(heading: [&'static str; COLUMNS]) -> Self {
        Self { heading, rows: Vec::new() }
    }

    /// Adds a row. Each cell must be a single line.
    pub(in crate::cli) fn row(&mut self, cells: [String; COLUMNS]) {
        self.rows.push(cells);
    }

    /// Renders the table to fit the terminal. Output to a file or a pipe is not truncated.
    pub(in crate::cli) fn render(&self) -> String {
        self.fitted(terminal_columns().unwrap_or(usize::MAX))
    }

    /// Renders the table, shrinking the widest columns until it fits in `width_max`.
    fn fitted(&self, width_max: usize) -> String {
        let heading = self.heading.map(str::to_owned);
        let all = || std::iter::once(&heading).chain(&self.rows);
        let mut widths: [usize; COLUMNS] =
            std::array::from_fn(|at| all().map(|row| row[at].chars().count()).max().unwrap_or(0));
        while widths.iter().sum::<usize>() + 2 * COLUMNS.saturating_sub(1) > width_max {
            match widths.iter_mut().max() {
                Some(widest) if *widest > COLUMN_MIN => *widest -= 1,
                _ => break,
            }
        }
        let line = |row: &[String; COLUMNS]| {
            let cells: Vec<String> = row.iter().zip(widths).map(|(cell, width)| padded(cell, width)).collect();
            format!("{}\n", cells.join("  ").trim_end())
        };
        all().map(line).collect()
    }
}

fn padded(cell: &str, width: usize) -> String {
    if cell.chars().count() <= width {
        return format!("{cell:width$}");
    }
    cell.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_widest_column_is_truncated_first() {
        let mut table = Table::new(["ID", "CAUSE", "FIX"]);
        table.row(["abc".to_owned(), "the disk of the runner was slow".to_owned(), String::new()]);
        table.row(["defghi".to_owned(), "another".to_owned(), "none".to_owned()]);
        let untruncated = "ID      CAUSE                            FIX\nabc     the disk of the runner was slow\ndefghi  another                          none\n";
        assert_eq!(table.fitted(usize::MAX), untruncated);
        assert_eq!(
            table.fitted(30),
            "ID      CAUSE             FIX\nabc     the disk of the…\ndefghi  another           none\n"
        );
        assert!(table.fitted(1).contains("the dis…"));
    }
}
