//! `.../RESOURCE/NAME/why`: the answer of `trireme why`, for the console.

use apiserver::View;

/// Adds the view to a server.
pub fn register(config: &mut apiserver::Config) {
    config.extensions.add_view(View::Why, |request| {
        Box::pin(async move {
            let info = request.info;
            let client = client::in_process(request.begin_examination()?);
            crate::cause::explain(client, [&info.resource, &info.namespace, &info.name].map(String::clone))
                .await
        })
    });
}
