mod api;
mod hostile;
mod in_guest;
mod manifest;
