// Makes objects of Kafka's internal types that have only some of their methods.
package conformance;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.util.Map;
import org.mockito.MockMakers;
import org.mockito.Mockito;

final class Partial {
    interface Body {
        Object call(Object[] arguments) throws Exception;
    }

    private Partial() { }

    /** Any other method throws NoSuchMethodError, which the runner reports as "internals". */
    static <T> T of(Class<T> type, Map<String, Body> methods) {
        return of(type, (self, method, arguments) -> {
            Body body = methods.get(method.getName());
            if (body != null) return body.call(arguments);
            if (method.getName().equals("toString")) return type.getSimpleName();
            throw new NoSuchMethodError(type.getSimpleName() + "." + method.getName());
        });
    }

    static <T> T of(Class<T> type, InvocationHandler handler) {
        if (type.isInterface()) {
            return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, handler));
        }
        String maker = Modifier.isFinal(type.getModifiers()) ? MockMakers.INLINE : MockMakers.SUBCLASS;
        return Mockito.mock(type, Mockito.withSettings().mockMaker(maker).stubOnly()
            .defaultAnswer(call -> handler.invoke(call.getMock(), call.getMethod(), call.getRawArguments())));
    }
}
