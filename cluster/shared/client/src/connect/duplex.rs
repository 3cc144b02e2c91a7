//! A PATCH whose request and response both stay open, for short messages and their answers.

use std::convert::Infallible;
use std::future::{poll_fn, ready};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{Request, Response, header::CONTENT_TYPE};
use http_body::{Body as _, Frame};
use kube::client::Body;
use tokio::sync::mpsc;

use crate::connect::in_process;

/// An open request. Dropping it ends the request.
pub struct Duplex {
    messages: mpsc::UnboundedSender<&'static [u8]>,
    answers: Body,
}

impl Duplex {
    /// Returns the status code instead if the response does not have the media type of the request.
    ///
    /// # Errors
    /// No server has responded.
    pub async fn open(
        client: &kube::Client,
        path: &str,
        media_type: &str,
    ) -> kube::Result<Result<Duplex, http::StatusCode>> {
        let (messages, receiver) = mpsc::unbounded_channel();
        let body = Messages(receiver).into_kube_body().await?;
        let request = Request::patch(path)
            .header(CONTENT_TYPE, media_type)
            .body(body)
            .map_err(kube::Error::HttpError)?;
        let (head, answers) = client.send(request).await?.into_parts();
        let is_open = head.status.is_success()
            && head.headers.get(CONTENT_TYPE).is_some_and(|found| found == media_type);
        Ok(if is_open { Ok(Duplex { messages, answers }) } else { Err(head.status) })
    }

    /// Sends a message and reads its answer of `N` bytes; `None` if the response has ended, or the answer is longer.
    /// It consumes the request, so that the answer to a cancelled call is never taken for that of the next one.
    pub async fn exchange<const N: usize>(mut self, message: &'static [u8]) -> Option<(Duplex, [u8; N])> {
        self.messages.send(message).ok()?;
        let mut answer = [0; N];
        let mut filled = 0;
        while filled < N {
            let frame = poll_fn(|cx| Pin::new(&mut self.answers).poll_frame(cx)).await?;
            let data = frame.ok()?.into_data().ok()?;
            answer.get_mut(filled..filled + data.len())?.copy_from_slice(&data);
            filled += data.len();
        }
        Some((self, answer))
    }
}

struct Messages(mpsc::UnboundedReceiver<&'static [u8]>);

impl Messages {
    /// `kube` has no public constructor for a streaming body, but it wraps the body of any response in one.
    async fn into_kube_body(self) -> kube::Result<Body> {
        let mut response = Some(Response::new(self));
        let service = tower::service_fn(move |_: Request<Body>| {
            ready(response.take().ok_or_else(|| std::io::Error::other("the body was taken")))
        });
        let client = in_process(service);
        Ok(client.send(Request::new(Body::empty())).await?.into_body())
    }
}

impl http_body::Body for Messages {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(cx).map(|message| message.map(|bytes| Ok(Frame::data(Bytes::from_static(bytes)))))
    }
}
