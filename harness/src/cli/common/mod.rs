//! Code shared by the commands: options, run setup, signals, tables, and redaction of all output.

pub(in crate::cli) mod failure_rate;
pub(in crate::cli) mod find_run;
pub(in crate::cli) mod help;
pub(in crate::cli) mod in_lab;
pub(in crate::cli) mod open_history;
pub(in crate::cli) mod out_file;
pub(in crate::cli) mod output_filter;
pub(in crate::cli) mod parse_args;
pub(in crate::cli) mod redaction;
pub(in crate::cli) mod run_options;
pub(in crate::cli) mod table;
pub(in crate::cli) mod terminal;
pub(in crate::cli) mod test_filter;
pub(in crate::cli) mod unknown_names;
