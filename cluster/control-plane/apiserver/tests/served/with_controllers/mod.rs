//! Effects that need controllers or the scheduler beside a server.

mod autoscalers;
mod combined;
mod definitions;
mod deletions;
mod devices;
mod fencing_upgrade;
mod jobs;
mod leftovers;
mod storage_versions;
