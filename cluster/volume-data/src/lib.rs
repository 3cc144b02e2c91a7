//! The files of local volumes, and their backups in the format of restic.
