//! Loads C libraries of the system at run time. So the build needs no headers, and a node that uses none
//! of their features runs without them.

/// Declares a struct of C functions, and its `load`, which takes the first of some libraries that exists.
macro_rules! functions {
    (struct $table:ident { $(fn $name:ident($($argument:ty),*) $(-> $result:ty)?;)* }) => {
        #[allow(non_snake_case)]
        struct $table {
            $($name: unsafe extern "C" fn($($argument),*) $(-> $result)?,)*
            _library: libloading::Library,
        }

        impl $table {
            fn load(names: &[&str]) -> Result<$table, String> {
                // SAFETY: these system libraries may be loaded at any time, by any thread.
                let open = |name: &&str| unsafe { libloading::Library::new(*name) }.ok();
                let library = names.iter().find_map(open);
                let library = library.ok_or_else(|| format!("{} is not installed", names[0]))?;
                Ok($table {
                    // SAFETY: the declaration is that of the library's header, and the table keeps the
                    // library loaded.
                    $($name: *unsafe { library.get(stringify!($name)) }
                        .map_err(|_| format!("{} lacks {}", names[0], stringify!($name)))?,)*
                    _library: library,
                })
            }
        }
    };
}

pub(crate) use functions;
