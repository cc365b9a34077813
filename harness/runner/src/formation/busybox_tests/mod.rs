//! Runs the scripts that the harness sends to pods and to users' own images, on machines that have nothing but a BusyBox:
//! that of Docker's image, of Yocto, of Buildroot and of Debian.
//!
//! Where it can, a test calls the code that sends a script and reads its answer. Otherwise it takes the script from the
//! source file. `coverage` fails if there is a script that no test here knows.

mod checks;
mod coverage;
mod evidence;
mod files;
mod machine;
mod set_up;
mod source;
mod steps;
